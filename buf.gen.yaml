# Both plugins are tools in go.mod, so their versions match the linked runtime.
# The output directory is below gen/ because `clean` would otherwise delete gen/go.mod.
version: v2
clean: true
plugins:
  - local: ["go", "tool", "protoc-gen-go"]
    out: gen/queuebox
    opt: module=github.com/queuebox/queuebox/gen/queuebox
  - local: ["go", "tool", "protoc-gen-go-grpc"]
    out: gen/queuebox
    opt: module=github.com/queuebox/queuebox/gen/queuebox
