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

# What `make test` runs instead of the quick suite. `make suites` lists the names, and
# test/suites/table.go defines them.
SUITE ?=
# Extra flags for the go test command of a suite, such as TESTFLAGS='-run Redrive'.
TESTFLAGS ?=
# The SDKs that the suites test and `make release` packages.
SDKS ?= go,python,typescript,java
# Options of `make fuzz`: the time per target, and a pattern that selects targets by name.
FUZZTIME ?= 30s
FUZZ ?= .
# Extra flags for golangci-lint in `make lint`.
LINTFLAGS ?=
# Cached findings keep the paths of the clone that produced them, so clones cannot share the cache.
export GOLANGCI_LINT_CACHE := $(CURDIR)/.tools/lint-cache
# An installed golangci-lint to use. By default, the version in tools.mod is built under .tools/.
GOLANGCI_LINT ?=
# The wrapper that starts the benchmarks' databases. WITH= uses only those that the environment names.
WITH ?= scripts/with-databases
# Runs per benchmark. benchstat needs at least 6.
COUNT ?= 1
# Flags for a benchmark, such as ARGS='--measures=throughput --rounds=5', or for demo-console.
ARGS ?=

EACH := scripts/each-module
RUNNER := .tools/bin/suites
LINT := .tools/bin/golangci-lint
LINTER := '$(or $(GOLANGCI_LINT),$(CURDIR)/$(LINT))'
SITE := .tools/site
BENCHSTAT := .tools/bin/benchstat
GOVULNCHECK := .tools/bin/govulncheck

.DEFAULT_GOAL := help
.PHONY: help build install release demo demo-console demo-polyglot demo-relay demo-tenants fuzz check vulncheck generate docs lint linter fmt tools clean
.PHONY: test test-all torture suites smoke-sqlserver $(RUNNER)
.PHONY: bench bench-peers bench-steady bench-shapes bench-backlog bench-shards

help:
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## Build a static bin/queuebox-server.
	@scripts/compile ./cmd/queuebox-server
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/queuebox-server ./cmd/queuebox-server

install: ## Install queuebox-server in GOBIN (~/go/bin).
	@scripts/compile ./cmd/queuebox-server
	$(GO) install -ldflags '$(LDFLAGS)' ./cmd/queuebox-server

release: $(RUNNER) ## Build archives and SDK packages in dist/.
	scripts/release '$(VERSION)' '$(PLATFORMS)' '$(SDKS)'
	@$(RUNNER) report all

demo: ## Run the webhook demo on SQLite. Needs only Go.
	@scripts/compile ./examples/webhooks/... ./cmd/queuebox-server
	$(GO) run ./examples/webhooks/demo

demo-console: ## Run the web console with sample traffic.
	@scripts/compile ./examples/console
	$(GO) run ./examples/console $(ARGS)

demo-polyglot: ## Pass messages through workers in four languages.
	@examples/polyglot/run

demo-relay: ## Relay signed webhooks to an unreliable endpoint.
	@scripts/compile ./examples/relay
	$(GO) run ./examples/relay

demo-tenants: ## Run three applications that use groups and batches.
	@scripts/compile ./examples/tenants
	$(GO) run ./examples/tenants

test: $(if $(SUITE),$(RUNNER)) ## Run the quick tests on SQLite, or SUITE=name.
ifeq ($(SUITE),)
	@scripts/quick-test $(value TESTFLAGS)
else
	@$(RUNNER) run $(SUITE)
endif

test-all: $(RUNNER) ## Run each suite that has not passed on this commit.
	@$(RUNNER) resume all

torture: $(RUNNER) ## Do the same with the crash and full-size load tests.
	@$(RUNNER) resume torture

suites: $(RUNNER) ## List the test suites.
	@$(RUNNER) list

# Unlike go run, a built program receives the signals that make forwards.
$(RUNNER):
	@$(GO) build -o $@ ./test/suites

smoke-sqlserver: ## Check a SQL Server briefly, and print a report.
	scripts/with-sqlserver $(GO) test -C storage/mssql -vet=off -count=1 -run '^TestPreflight$$'

fuzz: ## Run each fuzz target for FUZZTIME (30s).
	scripts/fuzz '$(FUZZTIME)' '$(FUZZ)'

check: linter ## Check generated files, compatibility and lint.
	@scripts/step 'generated files' scripts/check-generated
	@scripts/step 'buf lint' scripts/buf lint
	@scripts/step 'buf format' scripts/buf format --diff --exit-code
	@scripts/step 'buf breaking' scripts/check-breaking
	@scripts/step 'go mod tidy' $(EACH) $(GO) mod tidy -diff
	@scripts/step 'import rules and documentation' scripts/test sqlite -short ./test/deps ./test/docs
	@scripts/step 'golangci-lint' $(EACH) $(LINTER) run ./...

# The tool is built each time, because it cannot read the code of a later Go than the one that built it.
vulncheck: ## Look for known vulnerabilities. Needs the network.
	$(GO) build -modfile=tools.mod -o $(GOVULNCHECK) golang.org/x/vuln/cmd/govulncheck
	@scripts/vulncheck $(GOVULNCHECK)

generate: ## Regenerate the stubs, reference pages and OpenAPI.
	scripts/buf generate
	$(GO) run ./internal/config/docgen docs/reference/configuration.md
	QUEUEBOX_TEST_UPDATE_DOCS=1 QUEUEBOX_TEST_ENGINES=sqlite $(GO) test -vet=off -count=1 -p=1 -run '^TestReference_' \
		./cmd/queuebox-server ./server ./server/relay
	scripts/buf build --as-file-descriptor-set -o - | $(GO) run ./internal/apigen docs/reference/api.md server/internal/httpapi/openapi.json
	@for sdk in python typescript; do \
		$(MAKE) -s -C client/$$sdk generate || \
			echo "WARNING: the $$sdk stubs were not regenerated. After any change to proto/, even to a comment, run make -C client/$$sdk generate." >&2; \
	done

docs: $(SITE)/venv/installed ## Build the searchable site. Needs Python 3.11.
	$(SITE)/venv/bin/python scripts/site/stage.py $(SITE)
	$(SITE)/venv/bin/zensical build --clean --strict --config-file $(SITE)/mkdocs.yml
	@echo 'To read the site, run: python3 -m http.server --bind 127.0.0.1 --directory $(SITE)/html'

$(SITE)/venv/installed: scripts/site/requirements.txt
	python3 -m venv --clear --without-pip $(@D)
	python3 -m pip --python $(@D)/bin/python install --quiet --no-compile --requirement $<
	touch $@

lint: linter ## Run golangci-lint.
	$(EACH) $(LINTER) run $(LINTFLAGS) ./...

fmt: linter ## Format Go and proto files.
	$(EACH) $(LINTER) fmt ./...
	scripts/buf format -w

bench: ## Run the short benchmarks on every installed engine.
	$(WITH) $(GO) test -run '^$$' -bench . -skip 'Backlog|Shards' -count=$(COUNT) -timeout=60m ./bench/...

bench-peers: ## Compare with other queues. ARGS=--help lists options.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench run --json=docs/internals/benchmarks/peers.json $(ARGS)

bench-steady: ## Run QueueBox and River for 40 minutes each.
	$(GO) build -C bench/cmd/queuebox-bench -o '$(CURDIR)/bin/queuebox-bench' .
	bin/queuebox-bench steady --json=docs/internals/benchmarks/steady.json $(ARGS)

bench-shapes: ## Measure the cost of keys, replicas, limits and more.
	$(WITH) sh -ec 'for run in Shapes:10x Idle:1x OldSnapshot:1x; do \
		$(GO) test -run "^$$" -bench "^Benchmark$${run%:*}$$" -benchtime="$${run#*:}" -count=$(COUNT) -timeout=60m ./bench; done'

# Measures what millions of waiting messages cost.
bench-backlog:
	$(GO) test ./bench -run '^$$' -bench '^BenchmarkBacklog$$' -benchtime=1x -timeout=0 -v $(ARGS)

# Measures the cost of each shard of a MongoDB cluster.
bench-shards:
	$(GO) test ./bench -run '^$$' -bench '^BenchmarkShards$$' -benchtime=1x -timeout=0 -v $(ARGS)

# Builds buf, golangci-lint and benchstat under .tools/.
tools: $(LINT) $(BENCHSTAT)
	scripts/buf --version

linter: $(if $(GOLANGCI_LINT),,$(LINT))

# Tools are built under a temporary name, so that an interrupted build leaves no partial binary.
$(LINT): tools.mod tools.sum
	mkdir -p $(@D)
	$(GO) build -modfile=tools.mod -o $@.new github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	mv $@.new $@

$(BENCHSTAT): tools.mod tools.sum
	mkdir -p $(@D)
	$(GO) build -modfile=tools.mod -o $@.new golang.org/x/perf/cmd/benchstat
	mv $@.new $@

clean: ## Remove build output, tools and test records.
	rm -rf bin dist .tools
