# `make test` needs QUEUEBOX_TEST_SERVER_BIN, the path of a server executable. The transaction tests
# also need the database URLs QUEUEBOX_TEST_POSTGRES and QUEUEBOX_TEST_MYSQL.

BIN := node_modules/.bin
TOOLS := node_modules/.package-lock.json
DRIVER := ../../test/sdk/drivers/typescript/driver.ts
BUF := ../../scripts/buf
# The oldest supported Node.js lacks these options.
LIMITS := $(shell node --help | grep -q -e --test-timeout && echo --test-concurrency=2 --test-timeout=300000)
TEST := node --enable-source-maps --test --test-reporter=spec $(LIMITS)
OLDEST = $(shell node -p 'p = require("./package.json"); Object.entries({ ...p.dependencies, \
	...p.peerDependencies }).map(([name, range]) => name + range.replace("^", "@")).join(" ")')

# The stubs omit comments and the RPCs that the client does not call.
ADMIN_RPCS := ListSchedules GetSchedule PutSchedule DeleteSchedule PauseSchedule \
	ResumeSchedule RunSchedule PreviewSchedule GetQueueStats PauseQueue ResumeQueue \
	ListMessages RedriveMessages PurgeMessages
TYPES := ProducerService WorkerService.Claim WorkerService.Heartbeat WorkerService.BatchSettle \
	WorkerService.Renew WorkerService.BatchRenew $(ADMIN_RPCS:%=AdminService.%)
GENERATE := $(BUF) build ../.. --exclude-source-info $(TYPES:%=--type queuebox.v1.%) -o - | $(BUF) generate -

.PHONY: build check test test-newest test-oldest test-orm test-driver format generate

build: $(TOOLS)
	node build.js

# The driver is checked as a copy, because its imports resolve only inside this package.
check: build
	$(GENERATE) -o .build/stubs
	diff -r src/gen .build/stubs/src/gen
	cp $(DRIVER) .build/driver.ts
	$(BIN)/prettier --config package.json --check . '!src/gen' $(DRIVER)
	$(BIN)/tsc --noEmit
	$(BIN)/eslint src test .build/driver.ts

test: test-newest test-oldest test-orm

.build/test: build
	rm -rf .build/test
	$(BIN)/esbuild test/*.test.ts --bundle --packages=external --format=esm \
		--outdir=.build/test --target=node20 --sourcemap --log-level=warning

test-newest: .build/test
	$(TEST) .build/test/*.test.js

# A copy of the package gets the lower bound of each range in package.json. The tests of packaging
# are omitted, because they use the package in the current directory.
test-oldest: .build/test
	rm -rf .build/oldest && mkdir .build/oldest
	npm install --prefix .build/oldest --prefer-offline --ignore-scripts --no-audit --no-fund $(OLDEST)
	cp -r package.json dist .build/test .build/oldest
	rm .build/oldest/test/package.test.js
	$(TEST) .build/oldest/test/*.test.js

# TestDriverTransaction in test/sdk runs this target with a new database.
test-driver: build
	$(BIN)/esbuild test/driver-transaction.ts --bundle --packages=external --format=esm \
		--outdir=.build --target=node20 --sourcemap --log-level=warning
	$(TEST) .build/driver-transaction.js

# The ORMs are installed apart from the tools, which every `npm pack` installs.
test-orm: test-orm-oldest test-orm-newest

test-orm-%: build .build/orm-%/node_modules/.package-lock.json
	cp test/orm/orm.test.ts test/support.ts .build/orm-$*
	$(BIN)/tsc --strict --skipLibCheck --module nodenext --target es2022 --types node \
		.build/orm-$*/orm.test.ts
	node --test --test-reporter=spec $(LIMITS) .build/orm-$*/orm.test.js

# Without a package.json of their own, the tests can import this package by name.
.PRECIOUS: .build/orm-%/node_modules/.package-lock.json
.build/orm-%/node_modules/.package-lock.json: test/orm/%/package-lock.json
	mkdir -p .build/orm-$*
	cp test/orm/$*/package*.json .build/orm-$*
	cd .build/orm-$* && npm ci --ignore-scripts --no-audit --no-fund && rm package.json

format: $(TOOLS)
	$(BIN)/prettier --config package.json --log-level=warn --write . '!src/gen' $(DRIVER)

generate: $(TOOLS)
	$(GENERATE)

$(TOOLS): package-lock.json
	npm ci --include=dev --ignore-scripts --no-audit --no-fund
