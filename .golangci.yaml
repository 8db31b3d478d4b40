# The depguard rules restrict direct imports; test/deps checks the transitive ones.
version: "2"

run:
  timeout: 15m

issues:
  # Report every issue. By default, repeated issues are hidden.
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable:
    - bidichk
    - bodyclose
    - containedctx
    - contextcheck
    - copyloopvar
    - depguard
    - durationcheck
    - errcheck
    - errname
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - gochecknoinits
    - gocritic
    - gosec
    - govet
    - importas
    - ineffassign
    - intrange
    - makezero
    - misspell
    - modernize
    - nilerr
    - noctx
    - nolintlint
    - perfsprint
    - prealloc
    - predeclared
    - promlinter
    - protogetter
    - revive
    - rowserrcheck
    - sloglint
    - spancheck
    - sqlclosecheck
    - staticcheck
    - testifylint
    - thelper
    - tparallel
    - unconvert
    - unparam
    - unused
    - usestdlibvars
    - usetesting
    - wastedassign
    - whitespace

  settings:
    depguard:
      rules:
        # Package storage depends on the standard library only.
        storage:
          files:
            - "**/storage/*.go"
            - "!$test"
          list-mode: strict
          allow:
            - $gostd
        # Backends and their shared code do not depend on the server or on gRPC.
        backend:
          files:
            - "**/storage/sqlite/**"
            - "**/storage/postgres/**"
            - "**/storage/mysql/**"
            - "**/storage/mssql/**"
            - "**/storage/internal/**"
            - "!$test"
          deny:
            - pkg: google.golang.org/grpc
              desc: backends must not use gRPC; return an error from package storage
            - pkg: google.golang.org/protobuf
              desc: protobuf types belong in the transport
            - pkg: github.com/queuebox/queuebox/gen
              desc: protobuf types belong in the transport
            - pkg: github.com/queuebox/queuebox/server
              desc: storage must not depend on the server
            - pkg: github.com/queuebox/queuebox/storage/storagetest
              desc: for tests only
        postgres:
          files:
            - "**/storage/postgres/**"
          deny:
            - pkg: modernc.org/sqlite
              desc: a driver belongs to its own backend
            - pkg: github.com/queuebox/queuebox/storage/sqlite
              desc: put shared code in storage/internal
        sqlite:
          files:
            - "**/storage/sqlite/**"
          deny:
            - pkg: github.com/jackc/pgx
              desc: a driver belongs to its own backend
            - pkg: github.com/queuebox/queuebox/storage/postgres
              desc: put shared code in storage/internal
        # The server accesses databases only through package storage.
        server:
          files:
            - "**/server/**"
            - "!**/server/servertest/**"
            - "!**/replicatest/**"
            - "!$test"
          deny:
            - pkg: database/sql
              desc: SQL lives in the backends
            - pkg: github.com/jackc/pgx
              desc: drivers live in the backends
            - pkg: modernc.org/sqlite
              desc: drivers live in the backends
            - pkg: github.com/queuebox/queuebox/storage/backends
              desc: only programs and tests may open a backend
            - pkg: github.com/queuebox/queuebox/storage/postgres
              desc: use the interfaces of package storage
            - pkg: github.com/queuebox/queuebox/storage/sqlite
              desc: use the interfaces of package storage
        # The layers of a replica are independent of any transport. test/deps checks their order.
        layers:
          files:
            - "**/server/internal/api/**"
            - "**/server/internal/store/**"
            - "**/server/internal/telemetry/**"
            - "**/server/internal/access/**"
            - "**/server/internal/catalog/**"
            - "**/server/internal/broker/**"
            - "**/server/internal/admin/**"
            - "**/server/internal/schedule/**"
            - "**/server/internal/diagnosis/**"
            - "**/server/internal/replica/**"
            - "!$test"
          deny:
            - pkg: google.golang.org/grpc
              desc: transport types belong in server/internal/grpcapi
            - pkg: google.golang.org/protobuf
              desc: transport types belong in server/internal/grpcapi
            - pkg: github.com/queuebox/queuebox/gen
              desc: transport types belong in server/internal/grpcapi
        # Transports only convert.
        grpcapi:
          files:
            - "**/server/internal/grpcapi/**"
            - "!$test"
          deny:
            - pkg: github.com/queuebox/queuebox/server/internal/store
              desc: call an operation, which authorizes the caller
            - pkg: github.com/queuebox/queuebox/server/internal/catalog
              desc: call an operation, which authorizes the caller
        httpapi:
          files:
            - "**/server/internal/httpapi/**"
            - "!$test"
          list-mode: lax
          allow:
            - github.com/queuebox/queuebox/server/internal/access
            - github.com/queuebox/queuebox/server/internal/api
            - github.com/queuebox/queuebox/server/internal/grpcapi
          deny:
            - pkg: github.com/queuebox/queuebox/server/internal
              desc: call an RPC through grpcapi.Gateway instead
        # The client depends only on gRPC, protobuf and the generated types.
        client:
          files:
            - "**/client/go/*.go"
            - "!$test"
          list-mode: strict
          allow:
            - $gostd
            - google.golang.org/grpc
            - google.golang.org/protobuf
            - google.golang.org/genproto/googleapis/rpc
            - github.com/queuebox/queuebox/gen
            - github.com/queuebox/queuebox/client/go/internal
        # The client transaction helpers depend on the client. Only pgxtx imports a driver.
        client-transactions:
          files:
            - "**/client/go/internal/**"
            - "**/client/go/sqltx/**"
            - "!$test"
          list-mode: strict
          allow:
            - $gostd
            - github.com/queuebox/queuebox/client/go
        client-pgx:
          files:
            - "**/client/go/pgxtx/**"
            - "!$test"
          list-mode: strict
          allow:
            - $gostd
            - github.com/queuebox/queuebox/client/go
            - github.com/jackc/pgx/v5
        # Package backends imports every driver, so only programs and tests may import it.
        backends:
          files:
            - "$all"
            - "!$test"
            - "!**/cmd/**"
            - "!**/storage/backends/**"
            - "!**/test/testutil/**"
            - "!**/test/e2e/**"
            - "!**/bench/**"
          deny:
            - pkg: github.com/queuebox/queuebox/storage/backends
              desc: only programs and tests may open a backend
        # The comparison benchmark uses only the public API.
        bench-peers:
          files:
            - "**/bench/cmd/queuebox-bench/**"
            - "!$test"
          deny:
            - pkg: github.com/queuebox/queuebox/server
              desc: the benchmark measures the built server from outside
            - pkg: github.com/queuebox/queuebox/storage
              desc: the benchmark measures the built server from outside
            - pkg: github.com/queuebox/queuebox/internal
              desc: the benchmark measures the built server from outside
        test-only:
          files:
            - "**/cmd/**"
            - "**/server/**"
            - "**/client/go/**"
            - "**/storage/backends/**"
            - "**/internal/intercept/**"
            - "**/internal/observe/**"
            - "**/internal/storeop/**"
            - "**/internal/wireid/**"
            - "!**/replicatest/**"
            - "!$test"
          deny:
            - pkg: github.com/stretchr/testify
              desc: for tests only
            - pkg: pgregory.net/rapid
              desc: for tests only
            - pkg: github.com/queuebox/queuebox/test/testutil
              desc: for tests only
            - pkg: github.com/queuebox/queuebox/storage/storagetest
              desc: for tests only
    exhaustive:
      default-signifies-exhaustive: true
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^fmt\.Print(|f|ln)$
          msg: write to the writer that was passed in
        - pattern: ^time\.Now$
          msg: use the database clock or an injected clock
    gosec:
      excludes:
        # Integer conversions. Ranges are checked when requests are validated.
        - G115
        # Variable file paths. The operator supplies them.
        - G304
        # Slice bounds: it misreports indexes into parallel slices, which every batch call uses.
        - G602
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: unused-parameter
        - name: var-declaration
        - name: var-naming
          arguments:
            - []
            - []
            - - skip-package-name-collision-with-go-std: true
    sloglint:
      no-mixed-args: true
      static-msg: true
    testifylint:
      enable-all: true
    thelper:
      tb:
        # Allow a testing.TB parameter to be named t.
        name: false

  exclusions:
    generated: strict
    paths:
      - ^gen/
    rules:
      # Tests use weak random numbers, write world-readable files and start subprocesses.
      - path: (_test\.go$|^test/|^storage/storagetest/|/replicatest/|^bench/)
        linters:
          - gosec
          - noctx
          - contextcheck
      # Micro-optimizations do not matter in tests.
      - path: (_test\.go$|^test/|^storage/storagetest/|/replicatest/|^bench/)
        linters:
          - prealloc
          - perfsprint
      - path: (_test\.go$|^test/|^storage/storagetest/|/replicatest/|^bench/|^cmd/|metrics\.go$)
        text: use the database clock
        linters:
          - forbidigo
      # Function literals passed to synctest or a test loop are not helpers.
      - source: \bfunc\(t \*testing\.T
        linters:
          - thelper
      # Conformance cases are tests, although their names do not start with Test.
      - path: ^storage/storagetest/
        text: should start from t.Helper
        linters:
          - thelper
      # A test that re-executes itself communicates over standard output.
      - path: _test\.go$
        text: write to the writer
        linters:
          - forbidigo
      # Examples print to standard output and cannot report a failure to do so.
      - path: ^examples/
        text: (write to the writer|`fmt\.Fprint)
        linters:
          - forbidigo
          - errcheck
      - path: ^(examples|internal|cmd|test|bench)/
        text: "(exported|package-comments):"
        linters:
          - revive

formatters:
  enable:
    - gci
    - gofumpt
  settings:
    gci:
      sections:
        - standard
        - default
        - prefix(github.com/queuebox/queuebox)
    gofumpt:
      module-path: github.com/queuebox/queuebox
  exclusions:
    generated: strict
    paths:
      - ^gen/
