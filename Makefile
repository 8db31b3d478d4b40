# Run `make` to list the targets. No target installs system packages.

GO ?= go
export GO
# QueueBox has no C code. Only the commands that use the race detector enable cgo.
export CGO_ENABLED ?= $(if $(findstring -race,$(TESTFLAGS)),1,0)
VERSION ?= $(shell git describe --tags --always --abbrev=12 --dirty 2>/dev/null || echo dev)
LDFLAGS := -s -w -X main.version=$(VERSION)
# The platforms of `make release`: all or host.
PLATFORMS ?= all

# Two dependencies are built without race instrumentation. Each SQLite connection is used by one
# goroutine at a time, and instrumenting SQLite's translated C code makes the tests several times
# slower. Its Go driver stays instrumented, because the last matching -gcflags applies. The SQL Server
# driver has an internal race: it recycles a closed connection's buffers while its reader runs.
# Keep these flags in sync with test/e2e/binary.go.
RACE := -race -gcflags=modernc.org/...=-race=false -gcflags=modernc.org/sqlite=-d=checkptr=0 -gcflags=github.com/microsoft/go-mssqldb=-race=false
# Tests that run without the race detector. It distorts memory use, and it makes encoding very large
# statements slow enough to reach MariaDB's idle transaction timeout.
NO_RACE := TestA11BurstOfLarge|TestMemoryOfWaiters|TestA11HostileClients|OtherPlatforms|TestC13LargeStatements|TestD1LargeFirst|TestE8LargestPayload|TestMaxAllowedPacket
# These tests have no concurrency. They fill large tables or analyze source files.
NO_RACE := $(NO_RACE)|TestC12_CostOfAClaim|TestO8_CostOfAnotherKey|TestLintDetects|TestParameters_HaveOneTypeEach
NO_RACE_PACKAGES := ./bench/cost ./test/hostile ./test/deps ./storage/mysql ./storage/sqlite ./storage/mssql
# The conformance suite and test/e2e are slow with the race detector, so only `make torture` runs them
# that way. In `make test-all`, the detector covers the engines through their own tests and test/stress.
CONFORMANCE := ^Test(Conformance|Suite)$$
CONFORMANCE_PACKAGES := ./storage/postgres ./storage/mysql ./storage/sqlite ./storage/mssql
# Extra flags for go test, such as TESTFLAGS='-run Redrive'. CI bypasses the test cache.
TESTFLAGS ?= $(if $(CI),-count=1)
# Extra flags for golangci-lint in `make lint`.
LINTFLAGS ?=
# The wrapper that starts database servers. WITH= uses only those that the environment names.
WITH ?= scripts/with-databases
# The SDKs that `make test-sdks` builds and tests. `make test-all SDKS=` omits them.
SDKS ?= go,python,typescript,java
# Runs per benchmark. benchstat needs at least 6.
COUNT ?= 1
# Flags for queuebox-bench, such as ARGS='--measures=throughput --rounds=5', or for demo-console.
ARGS ?=
# Options of `make torture`; see docs/internals/testing.md.
SCHEDULES ?= 100
SEED ?= 0
PARALLEL ?= 4
MUTANTS ?= true
# The tests that call need.Size.
FULL_SIZE := Crash$$|KillUnderAWorker|RandomWorkStreams|PurgeOfMany|Test(Conformance|Suite)$$/(Operator|ClientTx)/./(load|random|transactions)
# Options of `make fuzz`: the time per target, and a pattern that selects targets by name.
FUZZTIME ?= 30s
FUZZ ?= .

TEST_SDKS = $(WITH) $(GO) test -json -count=1 -timeout=40m ./test/sdk -sdk='$(SDKS)' $(TESTFLAGS) \
	| $(GO) run ./test/testutil/testreport
TEST_CONSOLE = $(if $(WITH),scripts/with-postgres) $(GO) test -json -count=1 ./test/console -console \
	| $(GO) run ./test/testutil/testreport
TEST_RELAY = $(if $(WITH),scripts/with-postgres) $(GO) test -json -count=1 -timeout=20m ./test/relay -relay $(TESTFLAGS) \
	| $(GO) run ./test/testutil/testreport
TEST_CONFORMANCE = $(WITH) $(GO) test -vet=off -json -count=1 -p=3 -timeout=40m -exec '"$(CURDIR)/scripts/test-package"' \
	-run '$(CONFORMANCE)' $(1) $(CONFORMANCE_PACKAGES) | $(GO) run ./test/testutil/testreport
TEST_E2E = QUEUEBOX_SERVER= QUEUEBOX_TOKEN= GORACE="atexit_sleep_ms=0 $$GORACE" $(WITHOUT_MONGODB) \
	$(WITH) $(GO) test -vet=off -json -count=1 -timeout=40m $(1) ./test/e2e | $(GO) run ./test/testutil/testreport
TEST_MONGODB = RACE='$(RACE)' scripts/test-mongodb $(TESTFLAGS)
# MongoDB has its own step in test-all, so the other steps skip its tests.
WITHOUT_MONGODB = QUEUEBOX_TEST_MONGODB= QUEUEBOX_TEST_REQUIRE="$$QUEUEBOX_TEST_REQUIRE,-mongodb"
EACH := scripts/each-module
LINT := .tools/bin/golangci-lint
BENCHSTAT := .tools/bin/benchstat
RESULTS := docs/internals/benchmarks

.DEFAULT_GOAL := help
.PHONY: help build install release test test-all test-sdks test-console test-relay test-mongodb test-sqlserver torture fuzz check generate lint fmt demo demo-console demo-polyglot demo-relay bench bench-console bench-relay bench-mongodb bench-peers bench-shapes bench-sdks tools clean

help: ## List the targets.
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## Build a static bin/queuebox-server.
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/queuebox-server ./cmd/queuebox-server

install: ## Install queuebox-server in GOBIN (by default ~/go/bin).
	CGO_ENABLED=0 $(GO) install -trimpath -ldflags '$(LDFLAGS)' ./cmd/queuebox-server

release: ## Build archives, SBOMs and checksums in dist/. Needs GoReleaser and Syft.
	scripts/release '$(VERSION)' '$(PLATFORMS)'

demo: ## Run the webhook demo on SQLite. Needs only Go.
	$(GO) run ./examples/webhooks/demo

demo-console: ## Run the web console with sample traffic until Ctrl-C. Needs only Go.
	$(GO) run ./examples/console $(ARGS)

demo-polyglot: ## Pass messages through TypeScript, Python, Java and Go workers.
	@examples/polyglot/run

demo-relay: ## Pass signed webhooks through a source and a router to an unreliable endpoint. Needs only Go.
	$(GO) run ./examples/relay

test: ## Run the quick tests on SQLite and list what was skipped. Needs only Go.
	@echo 'Running the quick tests on SQLite. This takes a few minutes.'
	@unset QUEUEBOX_TEST_POSTGRES QUEUEBOX_TEST_MYSQL QUEUEBOX_TEST_MARIADBD QUEUEBOX_TEST_MSSQL QUEUEBOX_TEST_MONGODB QUEUEBOX_TEST_REQUIRE; \
		scripts/test -short $(TESTFLAGS)

test-all: ## Run all tests on every installed engine, most with the race detector, then test-mongodb, test-relay, test-console and test-sdks. Needs a C compiler.
	code=0; $(WITH) $(GO) test -vet=off -count=1 -run '$(NO_RACE)' $(NO_RACE_PACKAGES) || code=1; \
		$(if $(findstring -run,$(TESTFLAGS)),,$(call TEST_CONFORMANCE,$(TESTFLAGS)) || code=1;) \
		$(if $(WITH),scripts/test-versions -short $(TESTFLAGS) &) \
		$(if $(findstring -run,$(TESTFLAGS)),,$(call TEST_E2E,$(TESTFLAGS)) || code=1;) \
		$(if $(WITH),wait $$! || code=1;) \
		CGO_ENABLED=1 $(if $(findstring -run,$(TESTFLAGS)),,OMIT=test/e2e) $(WITHOUT_MONGODB) $(WITH) scripts/test $(RACE) -timeout=40m -exec '"$(CURDIR)/scripts/test-package"' \
			-skip '$(NO_RACE)$(if $(findstring -run,$(TESTFLAGS)),,|$(CONFORMANCE))' $(TESTFLAGS) || code=1; \
		$(if $(findstring -run,$(TESTFLAGS)),,$(TEST_MONGODB) || code=1;) \
		$(if $(findstring -run,$(TESTFLAGS)),,$(TEST_RELAY) || code=1;) \
		$(if $(findstring -run,$(TESTFLAGS)),,$(TEST_CONSOLE) || code=1;) \
		$(if $(SDKS),$(if $(findstring -run,$(TESTFLAGS)),,$(TEST_SDKS) || code=1;)) exit $$code

test-sdks: ## Build, lint and test each SDK whose toolchain is installed. SDKS=python selects one.
	$(TEST_SDKS)

test-console: ## Test the web console in a browser. Needs Chromium and Node.js.
	$(TEST_CONSOLE)

test-relay: ## Test sources and destinations with real brokers. Needs PostgreSQL, Kafka, RabbitMQ and NATS.
	$(TEST_RELAY)

test-mongodb: ## Test MongoDB as a replica set and as a sharded cluster. Needs mongod, mongos and a C compiler.
	$(TEST_MONGODB)

test-sqlserver: ## Run all tests on the SQL Server in QUEUEBOX_TEST_MSSQL, or on the Compose service.
	CGO_ENABLED=1 QUEUEBOX_TEST_REQUIRE=mssql scripts/with-sqlserver \
		scripts/test $(RACE) -count=1 -timeout=100m -skip '$(NO_RACE)' $(TESTFLAGS)

torture: ## Run 100 schedules of crashes, failovers, restores and other faults (25 minutes), then the long tests.
	cd test/stress && QUEUEBOX_TEST_REQUIRE=$${QUEUEBOX_TEST_REQUIRE-all} $(GO) test -timeout=0 -parallel=$(PARALLEL) \
		-run 'TestTorture|TestMutants' -schedules=$(SCHEDULES) -seed=$(SEED) -mutants=$(MUTANTS) $(TESTFLAGS)
	$(if $(filter 0,$(SEED)),QUEUEBOX_TEST_FULL_SIZE=1 $(WITH) $(GO) test -count=1 -timeout=30m -p=1 -run '$(FULL_SIZE)' \
		./test/e2e ./storage/sqlite ./storage/postgres ./storage/mysql)
	$(if $(filter 0,$(SEED)),QUEUEBOX_TEST_FULL_SIZE=1 $(GO) test -count=1 -timeout=30m -v -run ThroughCrashes ./test/relay -relay)
	$(if $(filter 0,$(SEED)),CGO_ENABLED=1 $(call TEST_CONFORMANCE,$(RACE)))
	$(if $(filter 0,$(SEED)),CGO_ENABLED=1 $(call TEST_E2E,$(RACE)))
	$(if $(filter 0,$(SEED)),scripts/test-versions)
	$(if $(filter 0,$(SEED)),QUEUEBOX_TEST_FULL_SIZE=1 $(WITH) $(GO) test -count=1 -timeout=30m -run 'BrokenDriver|BenchmarkWorkers' ./test/sdk -sdk='$(SDKS)')
	$(if $(filter 0,$(SEED)),QUEUEBOX_TEST_FULL_SIZE=1 $(GO) test -C bench/cmd/queuebox-bench -count=1 -run TestProgram .)
	$(if $(filter 0,$(SEED)),QUEUEBOX_TEST_FULL_SIZE=1 QUEUEBOX_TEST_REQUIRE=$${QUEUEBOX_TEST_REQUIRE-all} scripts/test-mongodb)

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

bench-console: ## Measure the web console with a million messages on SQLite and PostgreSQL (6 minutes).
	QUEUEBOX_BENCH_CONSOLE=$${QUEUEBOX_BENCH_CONSOLE:-5} $(WITH) $(GO) test -run '^$$' -bench Console -benchtime=1x -timeout=30m ./bench

bench-relay: ## Compare the relay's destinations with Go workers on PostgreSQL (3 minutes). Needs NATS and Kafka.
	QUEUEBOX_BENCH_RELAY=$${QUEUEBOX_BENCH_RELAY:-25000} scripts/with-postgres $(GO) test -v -run '^$$' -bench Relay -benchtime=1x -timeout=30m ./bench

bench-mongodb: ## Compare QueueBox on MongoDB with a plain queue, and claim from a million messages (4 minutes).
	QUEUEBOX_BENCH_MONGODB=1 $(GO) test -run '^$$' -bench MongoDB -benchtime=1x -timeout=30m ./bench

bench-peers: ## Compare QueueBox with other queues on PostgreSQL, then run bench-shapes unless ARGS is set. ARGS=--help lists the options.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench --json=$(RESULTS)/peers.json --markdown=docs/internals/benchmark-results.md --charts=$(RESULTS) $(ARGS)
	$(if $(ARGS),,$(MAKE) bench-shapes)

bench-shapes: ## Measure the cost of idempotency keys, many queues, replicas, network latency, old snapshots and large payloads.
	$(WITH) sh -ec 'for run in Shapes:10x RoundTrips:3x OldSnapshot:1x; do \
		$(GO) test -run "^$$" -bench "^Benchmark$${run%:*}$$" -benchtime="$${run#*:}" -count=$(COUNT) -timeout=60m ./bench; done'

bench-sdks: ## Measure each SDK's worker and pg-boss on PostgreSQL. ARGS=--help lists the options.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench sdks $(ARGS)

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
