# The import rules are tests, in test/deps.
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

      # Only golangci-lint 2.12, which CI installs, reports the following. A nolint comment would
      # be reported as unused by the version in tools.mod.
      - text: "^(stringsbuilder|slicesbackward|fmtappendf):"
        linters:
          - modernize
      # These methods are called through a generic interface.
      - path: ^storage/internal/core/resolve\.go$
        text: func (settlements|renewals)\.
        linters:
          - unused
      # A shared statement must outlive the context of any one caller.
      - path: ^server/internal/broker/coalesce/lane\.go$
        linters:
          - contextcheck
      # The cancel function is kept in a map.
      - path: ^server/authn/issuers\.go$
        text: G118
        linters:
          - gosec
      # The newer version needs these files' nolint comments.
      - path: ^(examples/encryption/codec|server/internal/diagnosis/health_test)\.go$
        linters:
          - nolintlint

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
