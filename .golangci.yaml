# What the linter looks at. The reasons stand in docs/ and in the package comments; the
# depguard rules state who may import whom, and test/deps proves the same for
# whole dependency trees.
version: "2"

run:
  timeout: 15m

issues:
  # Show everything at once; the defaults hide the rest of what repeats.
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
        # The seam knows nothing above and nothing below.
        storage:
          files:
            - "**/storage/*.go"
            - "!$test"
          list-mode: strict
          allow:
            - $gostd
        # A backend knows the seam and its driver.
        backend:
          files:
            - "**/storage/sqlite/**"
            - "**/storage/postgres/**"
            - "!$test"
          deny:
            - pkg: google.golang.org/grpc
              desc: a backend knows nothing of gRPC; return a sentinel of package storage
            - pkg: google.golang.org/protobuf
              desc: wire types stay in package server
            - pkg: github.com/queuebox/queuebox/gen
              desc: wire types stay in package server
            - pkg: github.com/queuebox/queuebox/server
              desc: nothing below knows anything above
            - pkg: github.com/queuebox/queuebox/storage/storagetest
              desc: the suite never reaches a binary
        postgres:
          files:
            - "**/storage/postgres/**"
          deny:
            - pkg: modernc.org/sqlite
              desc: a driver belongs to its own backend
            - pkg: github.com/queuebox/queuebox/storage/sqlite
              desc: backends share the suite and the words, not code
        sqlite:
          files:
            - "**/storage/sqlite/**"
          deny:
            - pkg: github.com/jackc/pgx
              desc: a driver belongs to its own backend
            - pkg: github.com/queuebox/queuebox/storage/postgres
              desc: backends share the suite and the words, not code
        # The server knows the seam and the wire, no database.
        server:
          files:
            - "**/server/**"
            - "!$test"
          deny:
            - pkg: database/sql
              desc: SQL lives in the backends
            - pkg: github.com/jackc/pgx
              desc: drivers live in the backends
            - pkg: modernc.org/sqlite
              desc: drivers live in the backends
            - pkg: github.com/queuebox/queuebox/storage/backends
              desc: only cmd and tests open a backend
            - pkg: github.com/queuebox/queuebox/storage/postgres
              desc: the server works on storage.Store
            - pkg: github.com/queuebox/queuebox/storage/sqlite
              desc: the server works on storage.Store
        # A program that uses the client links gRPC, protobuf and the wire types, nothing else of ours.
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
        # The helpers of own transactions know the client, and one of them pgx.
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
        # One package imports all drivers; only a binary and tests import that one.
        backends:
          files:
            - "$all"
            - "!$test"
            - "!**/cmd/**"
            - "!**/storage/backends/**"
            - "!**/test/testutil/testdb/**"
            - "!**/test/e2e/**"
            - "!**/bench/**"
          deny:
            - pkg: github.com/queuebox/queuebox/storage/backends
              desc: only cmd and tests open a backend
        # A clock of clients and a fleet of programs: it speaks to the server as anybody does.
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
            - "**/client/**"
            - "**/storage/backends/**"
            - "**/storage/observe/**"
            - "!$test"
          deny:
            - pkg: github.com/stretchr/testify
              desc: for tests
            - pkg: pgregory.net/rapid
              desc: for tests
            - pkg: github.com/queuebox/queuebox/test/testutil/testdb
              desc: for tests
            - pkg: github.com/queuebox/queuebox/test/testutil/faults
              desc: for tests
            - pkg: github.com/queuebox/queuebox/storage/storagetest
              desc: for tests
    exhaustive:
      default-signifies-exhaustive: true
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^fmt\.Print(|f|ln)$
          msg: write to the writer that was passed in
        - pattern: ^time\.Now$
          msg: take the database clock or an injected clock
    gosec:
      excludes:
        # Every conversion of an integer; the ranges are checked at the edge, where requests are decoded.
        - G115
        # A file that the operator named is meant to be opened.
        - G304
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
        # A helper that began with *testing.T keeps its t when it learns to serve benchmarks.
        name: false

  exclusions:
    generated: strict
    paths:
      - ^gen/
    rules:
      # A test measures its own patience with the clock of the host, writes files that
      # anybody may read, and starts programs under names that it made up.
      - path: (_test\.go$|^test/testutil/testdb/|^storage/(storagetest|faults)/|^bench/)
        linters:
          - gosec
          - noctx
          - contextcheck
      # No test is slow because a slice grew or a number was formatted.
      - path: (_test\.go$|^internal/(blackbox|testdb)/|^storage/storagetest/|^bench/)
        linters:
          - prealloc
          - perfsprint
      - path: (_test\.go$|^internal/(blackbox|proxy|testdb)/|^storage/(storagetest|faults)/|^bench/|^cmd/|metrics\.go$)
        text: take the database clock
        linters:
          - forbidigo
      # The body of a test that is handed to synctest or to a loop is no helper.
      - source: \bfunc\(t \*testing\.T
        linters:
          - thelper
      # The rules of the suite are tests, though go does not see that by their names.
      - path: ^storage/storagetest/
        text: should start from t.Helper
        linters:
          - thelper
      # A test that runs itself as another process talks to it by standard output.
      - path: _test\.go$
        text: write to the writer
        linters:
          - forbidigo
      # Example programs and generators talk to a person on standard output, and what
      # cannot be printed there cannot be told to anybody.
      - path: ^examples/
        text: (write to the writer|`fmt\.Fprint)
        linters:
          - forbidigo
          - errcheck
      - path: ^(examples|internal|cmd)/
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
