name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # The README's commands and the checks.
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          # `buf breaking` compares with main and with earlier commits.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: scripts/install-sdk python "$PWD/.tools/python"
      - run: QUEUEBOX_DEMO_PYTHON="$PWD/.tools/python/venv/bin/python" QUEUEBOX_DEMO_REQUIRE_PYTHON=1 make demo
      - run: make -k test check
      - run: make docs

  # Each suite of make test-all.
  ci:
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    strategy:
      fail-fast: false
      matrix:
        suite:
          - conformance
          - conformance-race
          - console
          - docs
          - e2e
          - e2e-race
          - hostile
          - kubernetes
          - mongodb
          - mongodb-cluster
          - mongodb-sharded
          - mysql
          - norace
          - packages
          - postgres
          - relay
          - sdk-guides
          - sdk-packages
          - sdks
          - server
          - stress
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v4
        with:
          node-version: "20"
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "17"
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo env "PATH=$PATH" .ci/run packages
      # The suites sdks and kubernetes need user namespaces, which Ubuntu denies to an ordinary user.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run test SUITE=${{ matrix.suite }}

  # The SDKs' own tests on the oldest and the newest supported runtimes.
  runtimes:
    name: ${{ matrix.end }} runtimes
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - {end: oldest, go: "1.26", python: "3.10", node: "20.4", java: "17"}
          - {end: newest, go: stable, python: "3.15", node: latest, java: "25"}
    env:
      QUEUEBOX_TEST_SERVER_BIN: ${{ github.workspace }}/bin/queuebox-server
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: make build
      - name: Install the database servers without starting them
        run: |
          printf '#!/bin/sh\nexit 101\n' | sudo tee /usr/sbin/policy-rc.d
          sudo chmod +x /usr/sbin/policy-rc.d
          sudo apt-get update
          sudo DEBIAN_FRONTEND=noninteractive apt-get install -y postgresql mariadb-server
      - uses: actions/setup-go@v5
        with:
          go-version: ${{ matrix.go }}
          cache: false
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-node@v4
        with:
          node-version: ${{ matrix.node }}
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: ${{ matrix.java }}
      - run: GOTOOLCHAIN=local go -C client/go test ./...
      - if: ${{ !cancelled() }}
        run: scripts/with-postgres scripts/with-mariadb make -C client/python test-${{ matrix.end }}
      - if: ${{ !cancelled() }}
        run: scripts/with-postgres scripts/with-mariadb make -C client/typescript test-newest
      - if: ${{ !cancelled() }}
        run: scripts/with-postgres scripts/with-mariadb make -C client/java test

  # What a new contributor runs: no root, no database server, no C compiler.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: make demo
      - run: make test
      - run: make generate && git diff --exit-code

  # make test-all only type-checks for these platforms. This job also compiles and links.
  cross-compile:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      matrix:
        goos: [darwin, windows]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: make build && scripts/each-module go vet ./...
        env:
          GOOS: ${{ matrix.goos }}

  # The tests that use PostgreSQL, on each supported version.
  postgres:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        version: ["14", "15", "16", "17", "18"]
    services:
      postgres:
        image: postgres:${{ matrix.version }}
        env:
          POSTGRES_PASSWORD: postgres
        ports:
          - 5432:5432
        options: >-
          --health-cmd "pg_isready --username=postgres"
          --health-interval 2s
          --health-timeout 3s
          --health-retries 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the same version for pg_dump and for the tests that start their own server
        run: |
          micromamba create -q -y -p "$RUNNER_TEMP/postgres" -c conda-forge postgresql=${{ matrix.version }}
          echo "$RUNNER_TEMP/postgres/bin" >>"$GITHUB_PATH"
          echo "QUEUEBOX_PG_BIN=$RUNNER_TEMP/postgres/bin" >>"$GITHUB_ENV"
      # One package at a time, because the backend's tests observe the whole server.
      - run: scripts/test postgres -race -p=1 ./storage/postgres/... ./storage/backends ./test/client/... ./test/e2e ./test/stress
        env:
          QUEUEBOX_TEST_POSTGRES: postgres://postgres:postgres@127.0.0.1:5432/postgres?sslmode=disable
          QUEUEBOX_TEST_REQUIRE: postgres

  # Conformance, client, end-to-end and stress tests on each supported MySQL and MariaDB version.
  mysql:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        image: ["mysql:8.0", "mysql:8.4", "mysql:9", "mariadb:10.6", "mariadb:11.4", "mariadb:11.8"]
    services:
      database:
        image: ${{ matrix.image }}
        env:
          MYSQL_ROOT_PASSWORD: queuebox
          MARIADB_ROOT_PASSWORD: queuebox
        ports:
          - 3306:3306
        # Use TCP: the temporary server that initializes the data directory does not listen on
        # it.
        options: >-
          --health-cmd "$(command -v mariadb || command -v mysql) --host=127.0.0.1 --user=root --password=queuebox --execute='SELECT 1'"
          --health-interval 2s
          --health-timeout 3s
          --health-retries 60
    env:
      # Some tests read the statements in a proxy.
      QUEUEBOX_TEST_MYSQL: mysql://root:queuebox@127.0.0.1:3306/mysql?tls=false
      QUEUEBOX_TEST_REQUIRE: mysql
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: go test -race -count=1 -timeout=60m ./storage/mysql/...
      - run: scripts/test mysql ./test/client/...
      - run: make test SUITE=norace
      - run: go test -race -count=1 -timeout=40m -run '/mysql' ./test/e2e
      - run: go test -count=1 -timeout=20m -v -run 'TestStress/mysql' ./test/stress -stress=2m

  # The same tests on SQL Server, with ALLOW_SNAPSHOT_ISOLATION alone and together with
  # READ_COMMITTED_SNAPSHOT (the Azure SQL default). SQL Server 2025 adds optimized locking to the
  # latter, as Azure SQL Database does. A short first stage prints a report.
  sqlserver:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        version: ["2019", "2022", "2025"]
        snapshot: ["off", "on"]
    services:
      sqlserver:
        image: mcr.microsoft.com/mssql/server:${{ matrix.version }}-latest
        env:
          ACCEPT_EULA: "Y"
          MSSQL_PID: Developer
          MSSQL_SA_PASSWORD: Queuebox-2022
          MSSQL_MEMORY_LIMIT_MB: "3072"
        ports:
          - 1433:1433
        # The port opens before logins work, so run a query. The path of sqlcmd depends on the
        # image version, and -C trusts the self-signed certificate.
        options: >-
          --memory 4g
          --health-cmd "$(ls /opt/mssql-tools*/bin/sqlcmd | tail -n 1) -C -S tcp:localhost,1433 -U sa -P Queuebox-2022 -Q 'SELECT 1' -b"
          --health-interval 5s
          --health-timeout 5s
          --health-retries 60
    env:
      QUEUEBOX_TEST_MSSQL: sqlserver://sa:Queuebox-2022@127.0.0.1:1433?TrustServerCertificate=true
      QUEUEBOX_TEST_MSSQL_RCSI: ${{ matrix.snapshot }}
      # Creating a test database fails unless the setting takes effect.
      QUEUEBOX_TEST_MSSQL_OPTIMIZED_LOCKING: ${{ matrix.version == '2025' && matrix.snapshot || 'off' }}
      QUEUEBOX_TEST_REQUIRE: mssql,python,typescript,java
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v4
        with:
          node-version: "20"
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "17"
      # Each step runs even if an earlier one has failed, so that one run reports everything.
      - run: make smoke-sqlserver
      - name: Conformance, end-to-end and stress tests
        if: ${{ !cancelled() }}
        run: make test SUITE=sqlserver
      - name: The smoke test in an existing database, without sysadmin
        if: ${{ !cancelled() }}
        run: go test -count=1 -v -run '^TestPreflightAsDatabaseOwner$' ./storage/mssql
      - name: A transaction through each SDK's driver
        if: ${{ !cancelled() }}
        run: scripts/test mssql -run '^TestDriverTransaction$' ./test/sdk -sdk=python,typescript,java
      - name: Two minutes of random load
        if: ${{ !cancelled() }}
        run: go test -count=1 -timeout=20m -v -run 'TestStress/mssql' ./test/stress -stress=2m

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: docker build --build-arg VERSION=${{ github.sha }} -t queuebox-server .
      - run: docker run --rm queuebox-server version
      - run: docker run --rm queuebox-server 2>&1 | grep -e --insecure
      - run: docker run -d --name queuebox -p 127.0.0.1:7420:7420 -v queuebox:/var/lib/queuebox queuebox-server serve --insecure
      - name: Enqueue from the host through the published port
        run: |
          timeout 60 sh -c 'until docker exec queuebox queuebox-server healthcheck; do sleep 1; done'
          docker cp queuebox:/usr/local/bin/queuebox-server .
          ./queuebox-server enqueue jobs --payload=hello
      - run: docker compose -f docker-compose.yml -f deploy/compose-database-ports.yml --profile mariadb --profile mysql --profile sqlserver --profile mongodb config --quiet

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: docker compose up --build --wait
      - name: Enqueue, claim and complete a message through the published port
        shell: bash
        run: |
          rpc() { curl -fsS "http://127.0.0.1:7422/queuebox.v1.$1" -H 'Content-Type: application/json' -d "$2"; }
          rpc ProducerService/Enqueue '{"queue": "jobs", "payload": "aGVsbG8="}'
          claim=$(rpc WorkerService/Claim '{"queue": "jobs", "workerId": "ci"}' |
            jq -ce '.messages[0] | {queue: "jobs", messageId: .message.messageId, claimToken}')
          rpc WorkerService/Complete "$claim"
      - if: ${{ failure() }}
        run: docker compose logs
