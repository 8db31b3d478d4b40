# Lint, format and compatibility rules of the wire contract in proto/.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
    # Every message, field, enum value and RPC carries a comment.
    - COMMENTS
breaking:
  use:
    # Generated code in other languages must keep compiling: nothing may move between files.
    - FILE
  ignore:
    # AdminService may still change; see docs/reference/compatibility.md.
    - proto/queuebox/v1/admin_service.proto
  except:
    # These rules also reject setting an option for the first time. TestConvert_ProtoFileOptions checks the
    # values instead.
    - FILE_SAME_CSHARP_NAMESPACE
    - FILE_SAME_JAVA_MULTIPLE_FILES
    - FILE_SAME_JAVA_PACKAGE
