# Run `make` to list the targets. No target installs system packages.

GO ?= go
export GO
# QueueBox has no C code. scripts/test enables cgo for the race detector. The build, demo and test
# targets share compiled packages only while none of them adds a compile flag, such as -trimpath.
export CGO_ENABLED := 0
VERSION ?= $(shell git describe --tags --match='v[0-9]*' --always --abbrev=12 --dirty 2>/dev/null || echo dev)
LDFLAGS := -s -w -X main.version=$(VERSION)
# The platforms of `make release`: all or host.
PLATFORMS ?= all

# Extra flags for the go test command of a suite, such as TESTFLAGS='-run Redrive'.
TESTFLAGS ?=
# The SDKs of `make test-sdks` and `make release`.
SDKS ?= go,python,typescript,java
# Options of `make torture-schedules`; see docs/internals/testing.md.
SCHEDULES ?= 100
SEED ?= 0
PARALLEL ?= 4
MUTANTS ?= true
# Options of `make fuzz`: the time per target, and a pattern that selects targets by name.
FUZZTIME ?= 30s
FUZZ ?= .
# Extra flags for golangci-lint in `make lint`.
LINTFLAGS ?=
# The wrapper that starts the benchmarks' databases. WITH= uses only those that the environment names.
WITH ?= scripts/with-databases
# Runs per benchmark. benchstat needs at least 6.
COUNT ?= 1
# Flags for queuebox-bench, such as ARGS='--measures=throughput --rounds=5', or for demo-console.
ARGS ?=

# The suites of `make test-all` and `make torture` that can share the machine, longest first.
SUITES := test-conformance-race test-e2e test-mongodb-sharded test-packages test-e2e-race test-mongodb \
	test-conformance test-postgres test-mysql test-stress test-relay test-docs test-server test-console test-kubernetes test-norace
TORTURE_SUITES := torture-schedules torture-fences torture-mongos torture-load torture-cluster torture-relay torture-bench

CONFORMANCE := ^Test(Conformance|Suite)$$
# The part of the conformance suite that is slow through mongos.
SLOW_ON_MONGOS := TestSuite/(Messages|Inspector|Operator)
# The race detector distorts memory use, and makes very large statements slow enough to reach
# MariaDB's idle transaction timeout.
NO_RACE := TestA11BurstOfLarge|TestA15StalledHTTPUploads|TestA15UnreadHTTPDownloads|TestMemoryOfWaiters|TestA11HostileClients|TestC13LargeStatements|TestD1LargeFirst|TestE8LargestPayload|TestMaxAllowedPacket
# These tests have no concurrency. They fill large tables or analyze source files.
NO_RACE := $(NO_RACE)|TestC12_CostOfAClaim|TestO8_CostOfAnotherKey|TestLintDetects|TestParameters_HaveOneTypeEach
# The end-to-end and conformance tests that call need.Size.
SIZED := Crash$$|KillUnderAWorker|RandomWorkStreams|VersionsOfLockedRows|$(CONFORMANCE)/(Operator|ClientTx)/./(load|random|transactions)
# The directories that test-packages leaves to other suites.
OWN_SUITE := server storage/postgres storage/mysql storage/mongodb deploy \
	test/client/mongotx test/cluster test/console test/deps test/docs test/e2e test/hostile test/kubernetes test/relay test/sdk test/stress

EACH := scripts/each-module
LINT := .tools/bin/golangci-lint
BENCHSTAT := .tools/bin/benchstat

.DEFAULT_GOAL := help
.PHONY: help build install release demo demo-console demo-polyglot demo-relay demo-tenants fuzz check generate lint fmt tools clean
.PHONY: test test-all $(SUITES) test-sdks test-sqlserver smoke-sqlserver smoke-demo smoke-mongodb smoke-relay smoke-console smoke-sdks smoke-frameworks
.PHONY: torture $(TORTURE_SUITES) torture-recovery torture-sdks
.PHONY: bench bench-peers bench-steady bench-shapes

help: ## List the targets.
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-22s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## Build a static bin/queuebox-server.
	@scripts/compile ./cmd/queuebox-server
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/queuebox-server ./cmd/queuebox-server

install: ## Install queuebox-server in GOBIN (by default ~/go/bin).
	@scripts/compile ./cmd/queuebox-server
	$(GO) install -ldflags '$(LDFLAGS)' ./cmd/queuebox-server

release: ## Build archives, SDK packages, SBOMs and checksums in dist/. Needs GoReleaser and Syft.
	scripts/release '$(VERSION)' '$(PLATFORMS)' '$(SDKS)'

demo: ## Run the webhook demo on SQLite. Needs only Go.
	@scripts/compile ./examples/webhooks/... ./cmd/queuebox-server
	$(GO) run ./examples/webhooks/demo

demo-console: ## Run the web console with sample traffic until Ctrl-C. Needs only Go.
	@scripts/compile ./examples/console
	$(GO) run ./examples/console $(ARGS)

demo-polyglot: ## Pass messages through TypeScript, Python, Java and Go workers.
	@examples/polyglot/run

demo-relay: ## Pass signed webhooks through a source and a router to an unreliable endpoint. Needs only Go.
	@scripts/compile ./examples/relay
	$(GO) run ./examples/relay

demo-tenants: ## Show a flood with and without groups, a fan-in, and a killed job that resumes. Needs only Go.
	@scripts/compile ./examples/tenants
	$(GO) run ./examples/tenants

test: ## Run the quick tests on SQLite and list what was skipped. Needs only Go.
	@echo 'Running the quick tests on SQLite. This takes a few minutes.'
	@scripts/test sqlite --all -short $(TESTFLAGS)

# The SDK scenarios renew short leases, so they run alone.
test-all: ## Run every test-* suite below except test-sqlserver, and print a table of the results.
	@scripts/suites '$(SUITES)' test-sdks

test-server: ## Test the server packages with the race detector.
	scripts/test sqlite -race ./server/... $(TESTFLAGS)

test-conformance: ## Run the conformance suite on PostgreSQL and MariaDB.
	scripts/test postgres,mysql -run '$(CONFORMANCE)' ./storage/postgres ./storage/mysql $(TESTFLAGS)

test-conformance-race: ## Run it with the race detector on SQLite, the newest PostgreSQL and MySQL.
	QUEUEBOX_PG_BIN=$(QUEUEBOX_TEST_NEWEST_POSTGRES_BIN) QUEUEBOX_MYSQL_BIN=$(QUEUEBOX_TEST_MYSQL_BIN) \
		scripts/test sqlite,postgres,mysql -race -run '$(CONFORMANCE)' ./storage/mysql ./storage/postgres ./storage/sqlite $(TESTFLAGS)

# These two packages observe their whole database server, so no other package may share it.
test-postgres: ## Run the PostgreSQL backend's own tests with the race detector.
	scripts/test postgres -race -skip '$(CONFORMANCE)|$(NO_RACE)' ./storage/postgres/... $(TESTFLAGS)

test-mysql: ## Run the MySQL backend's own tests on MariaDB with the race detector.
	scripts/test mysql -race -skip '$(CONFORMANCE)|$(NO_RACE)' ./storage/mysql/... $(TESTFLAGS)

test-mongodb: ## Test the MongoDB backend on a replica set.
	scripts/test mongodb ./storage/mongodb/... ./test/client/mongotx $(TESTFLAGS)

test-mongodb-sharded: ## Test the MongoDB backend and the built server on sharded clusters.
	scripts/test mongos -skip 'TestCluster|$(SLOW_ON_MONGOS)' ./storage/mongodb ./test/client/mongotx $(TESTFLAGS)
	scripts/test sqlite -race ./test/cluster -cluster $(TESTFLAGS)

test-e2e: ## Test the built server on SQLite, MariaDB and MongoDB.
	scripts/test sqlite,mysql,mongodb ./test/e2e $(TESTFLAGS)

test-e2e-race: ## Test the built server on PostgreSQL with the race detector.
	scripts/test postgres -race ./test/e2e $(TESTFLAGS)

test-stress: ## Run random load and four fixed fault schedules with the race detector.
	scripts/test sqlite,postgres,mysql -race ./test/stress $(TESTFLAGS)

test-docs: ## Test the documented commands, the deployment files and the import rules.
	scripts/test sqlite,postgres,mysql ./test/docs ./deploy ./test/deps $(TESTFLAGS)

test-packages: ## Test every package that has no suite of its own with the race detector.
	OMIT='$(OWN_SUITE)' scripts/test sqlite,postgres,mysql --all -race -skip '$(CONFORMANCE)|$(NO_RACE)' $(TESTFLAGS)

test-norace: ## Run the tests that the race detector would distort.
	scripts/test sqlite,postgres,mysql -run '$(NO_RACE)' ./test/hostile ./bench/... ./storage/mysql ./storage/sqlite ./storage/mssql $(TESTFLAGS)

test-relay: ## Test sources and destinations with Kafka, RabbitMQ and NATS.
	scripts/test sqlite,postgres ./test/relay -relay $(TESTFLAGS)

test-console: ## Test the web console in Chromium.
	scripts/test sqlite,postgres ./test/console -console $(TESTFLAGS)

test-kubernetes: ## Test service-account tokens with a Kubernetes API server.
	scripts/test sqlite ./test/kubernetes -kubernetes $(TESTFLAGS)

test-sdks: ## Build, lint and test each SDK whose toolchain is installed. SDKS=python selects one.
	scripts/test sqlite,postgres,mysql ./test/sdk -sdk='$(SDKS)' $(TESTFLAGS)

test-sqlserver: smoke-sqlserver ## Run the tests that use SQL Server, on QUEUEBOX_TEST_MSSQL or on the Compose service.
	scripts/test mssql -race -timeout=100m -skip '^TestPreflight$$|$(NO_RACE)' \
		./storage/mssql/... ./test/e2e ./test/stress ./test/client/clienttx ./cmd/queuebox-server $(TESTFLAGS)

smoke-sqlserver: ## Compile every statement on that SQL Server, check its behavior and print a report.
	scripts/with-sqlserver $(GO) test -C storage/mssql -vet=off -count=1 -run '^TestPreflight$$'

smoke-demo: ## Run make demo with its optional Python worker.
	scripts/install-sdk python '$(CURDIR)/.tools/python'
	QUEUEBOX_DEMO_PYTHON='$(CURDIR)/.tools/python/venv/bin/python' QUEUEBOX_DEMO_REQUIRE_PYTHON=1 $(MAKE) demo

smoke-mongodb: ## Run a short part of the MongoDB tests, as CI does.
	scripts/test mongodb -short -run 'TestSuite/Messages/settable/(claims|settlements|fences|ordering)' ./storage/mongodb $(TESTFLAGS)
	scripts/test mongodb -run 'TestMessageLifecycle' ./test/e2e $(TESTFLAGS)

smoke-relay: ## Pass messages from and to each broker.
	scripts/test sqlite,postgres -run 'BodyAndHeadersArrive|RedeliveredEventsAreStoredOnce' ./test/relay -relay $(TESTFLAGS)

smoke-console: ## Run a few of the browser tests.
	scripts/test sqlite,postgres ./test/console -console -console.run='pause, resume|timeline|sign-in' $(TESTFLAGS)

smoke-sdks: ## Install each SDK and run a few of its conformance scenarios.
	scripts/test sqlite,postgres -run 'TestConformance/./^(Enqueue|Outcomes|Payloads|FollowUps|Token|TransactionComplete)$$' ./test/sdk -sdk='$(SDKS)' $(TESTFLAGS)

smoke-frameworks: ## Follow one framework page per language.
	scripts/test sqlite,postgres -run 'TestFrameworks/^(django|node|spring|go)$$/^(drizzle|boot4|gorm)$$' ./test/sdk -sdk='$(SDKS)' $(TESTFLAGS)

# torture-recovery checks a documented time and torture-sdks renews short leases, so each runs alone.
torture: ## Run every torture-* suite below, and print a table of the results.
	@scripts/suites '$(TORTURE_SUITES)' torture-recovery torture-sdks

torture-%: export QUEUEBOX_TEST_FULL_SIZE = 1
torture-%: export QUEUEBOX_TEST_REQUIRE ?= all

torture-schedules: ## Run 100 schedules of crashes, failovers and restores, and check that planted bugs are caught.
	$(GO) test -C test/stress -vet=off -timeout=0 -parallel=$(PARALLEL) -run 'TestTorture|TestMutants' \
		-schedules=$(SCHEDULES) -seed=$(SEED) -mutants=$(MUTANTS) $(TESTFLAGS)

torture-fences: ## Check that the conformance suite fails if any token or lease condition is weakened.
	scripts/test sqlite,postgres,mysql,mongodb -run TestFenceMutants ./storage/sqlite ./storage/postgres ./storage/mysql ./storage/mongodb $(TESTFLAGS)

torture-load: ## Run the crash, load and model tests at full size.
	scripts/test sqlite,postgres,mysql -p=2 -run '$(SIZED)' ./test/e2e ./storage/sqlite ./storage/postgres ./storage/mysql $(TESTFLAGS)

torture-mongos: ## Run the slow part of the conformance suite through mongos, and the crash tests at full size.
	scripts/test mongos -run '$(SLOW_ON_MONGOS)|$(SIZED)' ./storage/mongodb ./test/e2e $(TESTFLAGS)

torture-cluster: ## Move a queue and fail over ten times on a sharded cluster, and prolong its outages.
	scripts/test sqlite -run 'FailOver|OneShardDown' ./test/cluster -cluster $(TESTFLAGS)

torture-recovery: ## Check how soon a queue on MongoDB recovers from a replica's crash.
	scripts/test sqlite -run ReplicaKilledInTransaction ./test/cluster -cluster $(TESTFLAGS)

torture-relay: ## Pass 10,000 events from each source to each destination through crashes.
	scripts/test sqlite,postgres -run ThroughCrashes ./test/relay -relay $(TESTFLAGS)

torture-sdks: ## Check that each SDK scenario detects a defect.
	scripts/test sqlite,postgres -run BrokenDriver ./test/sdk -sdk='$(SDKS)' $(TESTFLAGS)

torture-bench: ## Run the comparison benchmark briefly.
	$(GO) test -C bench/cmd/queuebox-bench -vet=off -count=1 -timeout=30m -run TestProgram . $(TESTFLAGS)

fuzz: ## Run every fuzz target for FUZZTIME (30s). FUZZ=Request selects targets by name.
	scripts/fuzz '$(FUZZTIME)' '$(FUZZ)'

check: $(LINT) ## Check generated files, wire compatibility, go.mod files and lint (which includes vet).
	@scripts/step 'generated files' scripts/check-generated
	@scripts/step 'buf lint' scripts/buf lint
	@scripts/step 'buf format' scripts/buf format --diff --exit-code
	@scripts/step 'buf breaking' scripts/check-breaking
	@scripts/step 'go mod tidy' $(EACH) $(GO) mod tidy -diff
	@scripts/step 'golangci-lint' $(EACH) '$(CURDIR)/$(LINT)' run ./...

generate: ## Regenerate the stubs, reference pages and OpenAPI. The SDKs' stubs need Python and Node.js.
	scripts/buf generate
	$(GO) run ./internal/config/docgen docs/reference/configuration.md
	scripts/buf build --as-file-descriptor-set -o - | $(GO) run ./internal/apigen docs/reference/api.md server/internal/httpapi/openapi.json
	@for sdk in python typescript; do \
		$(MAKE) -s -C client/$$sdk generate || \
			echo "WARNING: the $$sdk stubs were not regenerated. After any change to proto/, even to a comment, run make -C client/$$sdk generate." >&2; \
	done

lint: $(LINT) ## Run golangci-lint.
	$(EACH) '$(CURDIR)/$(LINT)' run $(LINTFLAGS) ./...

fmt: $(LINT) ## Format Go and proto files.
	$(EACH) '$(CURDIR)/$(LINT)' fmt ./...
	scripts/buf format -w

bench: ## Run the benchmarks on every installed engine. Use COUNT=6 for benchstat.
	$(WITH) $(GO) test -run '^$$' -bench . -count=$(COUNT) -timeout=60m ./bench/...

bench-peers: ## Compare QueueBox with other queues on PostgreSQL. ARGS=--help lists the options.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench run --json=docs/internals/benchmarks/peers.json $(ARGS)

bench-steady: ## Run QueueBox and River for 40 minutes each at 70% of their peaks. ARGS=--help lists the options.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench steady --json=docs/internals/benchmarks/steady.json $(ARGS)

bench-shapes: ## Measure the cost of idempotency keys, many queues, replicas, limits, large payloads, idling and old snapshots.
	$(WITH) sh -ec 'for run in Shapes:10x Idle:1x OldSnapshot:1x; do \
		$(GO) test -run "^$$" -bench "^Benchmark$${run%:*}$$" -benchtime="$${run#*:}" -count=$(COUNT) -timeout=60m ./bench; done'

tools: $(LINT) $(BENCHSTAT) ## Build buf, golangci-lint and benchstat under .tools/.
	scripts/buf --version

# Tools are built under a temporary name, so that an interrupted build leaves no partial binary.
$(LINT): tools.mod tools.sum
	mkdir -p $(@D)
	$(GO) build -modfile=tools.mod -o $@.new github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	mv $@.new $@

$(BENCHSTAT): tools.mod tools.sum
	mkdir -p $(@D)
	$(GO) build -modfile=tools.mod -o $@.new golang.org/x/perf/cmd/benchstat
	mv $@.new $@

clean: ## Remove build output and tools.
	rm -rf bin dist .tools
