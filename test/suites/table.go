//go:build unix

package main

import (
	"runtime"
	"strings"
)

// A suite is one row of the table.
type suite struct {
	name  string
	about string
	// group is the group that includes the suite, if any: all, torture or smoke.
	group string
	// alone keeps other suites from running at the same time.
	alone bool
	// parallel is the number of one package's tests that run at once. The default is one per core.
	parallel int
	// wants lists variables without which the command tests less than it should.
	wants []string
	// command is a shell script. $FLAGS stands for the parallelism flags followed by TESTFLAGS.
	command string
}

// showsProgress reports whether the suite prints a line for each test, and has the output to itself.
func (s suite) showsProgress() bool { return s.alone && strings.Contains(s.command, "--progress") }

// The groups of make test-all, make torture and .ci/run.
const (
	groupAll     = "all"
	groupTorture = "torture"
	groupSmoke   = "smoke"
)

// The suites' parallelism is set here and in the table's parallel column. Most tests spend
// part of their time waiting for a lease or a process, so the numbers exceed the number of cores.
const suitesAtOnce = 2

func packagesAtOnce() int { return perCore(1) + 1 }

func perCore(n int) int { return n * runtime.GOMAXPROCS(0) }

const (
	allSDKs     = "go,python,typescript,java"
	conformance = `^Test(Conformance|Suite)$`
	// sdkPackages and sdkGuides select the tests of test/sdk that the suite "sdks" leaves out.
	sdkPackages = `^Test(Packages|DriverTransaction)$`
	sdkGuides   = `^Test(Tutorials|Frameworks|Wagtail_.*|PolyglotDemo|Demo_.*)$`
	// sqlServerBranches names a suite that the GitHub workflow omits, because it has SQL Server.
	sqlServerBranches = "sqlserver-branches"
)

// ownSuite lists the directories that the suite "packages" leaves to other suites.
func ownSuite() []string {
	return []string{
		"server", "storage/postgres", "storage/mysql", "storage/mongodb", "deploy",
		"test/client/mongotx", "test/cluster", "test/console", "test/deps", "test/docs", "test/e2e",
		"test/hostile", "test/kubernetes", "test/relay", "test/sdk", "test/stress",
	}
}

// table lists every suite. A group's suites start in this order.
func table() []suite {
	return []suite{
		// The suites that most changes can break come first. Only one of the first two uses the race
		// detector, so that they do not compile the same packages at once. Short suites come last, so
		// that no core is idle for long before the first suite that runs alone.
		{
			name:  "server",
			about: "The server's packages, with the race detector",
			group: groupAll,
			// The relay is the slowest package. If it started last, it would leave the other cores idle.
			command: `scripts/test sqlite,postgres -race ./server/relay ./server/... $FLAGS`,
		},
		{
			name:    "docs",
			about:   "Documented commands, deployment files and import rules",
			group:   groupAll,
			command: `scripts/test sqlite,postgres,mysql ./test/docs ./deploy ./test/deps $FLAGS`,
		},
		{
			name:  "packages",
			about: "Packages without a suite, with the race detector",
			group: groupAll,
			command: `OMIT='` + strings.Join(ownSuite(), " ") + `' \
				scripts/test sqlite,postgres,mysql --all -race -skip '` + conformance + `' $FLAGS`,
		},
		{
			name:    "conformance",
			about:   "The conformance suite on PostgreSQL and MariaDB",
			group:   groupAll,
			command: `scripts/test postgres,mysql -run '` + conformance + `' ./storage/postgres ./storage/mysql $FLAGS`,
		},
		// The next two observe their whole database server, so no other package may share it.
		{
			name:    "postgres",
			about:   "The PostgreSQL backend, with the race detector",
			group:   groupAll,
			command: `scripts/test postgres -race -skip '` + conformance + `' ./storage/postgres/... $FLAGS`,
		},
		{
			name:    "mysql",
			about:   "The MySQL backend on MariaDB, with the race detector",
			group:   groupAll,
			command: `scripts/test mysql -race -skip '` + conformance + `' ./storage/mysql/... $FLAGS`,
		},
		{
			name:  "conformance-race",
			about: "Conformance on SQLite, MySQL and the newest PostgreSQL",
			group: groupAll,
			wants: []string{"QUEUEBOX_TEST_NEWEST_POSTGRES_BIN", "QUEUEBOX_TEST_MYSQL_BIN"},
			command: `QUEUEBOX_PG_BIN=$QUEUEBOX_TEST_NEWEST_POSTGRES_BIN QUEUEBOX_MYSQL_BIN=$QUEUEBOX_TEST_MYSQL_BIN \
				scripts/test sqlite,postgres,mysql -race -run '` + conformance + `' \
				./storage/mysql ./storage/postgres ./storage/sqlite $FLAGS`,
		},
		{
			name:    "stress",
			about:   "Random load and four schedules of faults",
			group:   groupAll,
			command: `scripts/test sqlite,postgres,mysql -race ./test/stress $FLAGS`,
		},
		{
			name:    "console",
			about:   "The web console in Chromium",
			group:   groupAll,
			command: `scripts/test sqlite,postgres ./test/console -console $FLAGS`,
		},
		{
			name:  "norace",
			about: "Tests that the race detector would distort",
			group: groupAll,
			command: `scripts/test sqlite,postgres,mysql -run '_NoRace$' \
				./storage/sqlite ./storage/mysql ./storage/mssql ./bench/cost $FLAGS`,
		},
		{
			name:    "hostile",
			about:   "Memory use and availability under attack",
			group:   groupAll,
			command: `scripts/test sqlite ./test/hostile $FLAGS`,
		},
		{
			name:    "kubernetes",
			about:   "Service-account tokens from a Kubernetes API server",
			group:   groupAll,
			command: `scripts/test sqlite ./test/kubernetes -kubernetes $FLAGS`,
		},

		// These run many processes against the server's fixed timeouts, or renew short leases.
		{
			name:     "e2e",
			about:    "The built server on SQLite, MariaDB and MongoDB",
			group:    groupAll,
			alone:    true,
			parallel: perCore(3),
			command:  `scripts/test sqlite,mysql,mongodb ./test/e2e $FLAGS`,
		},
		{
			name:     "e2e-race",
			about:    "The built server on PostgreSQL, with the race detector",
			group:    groupAll,
			alone:    true,
			parallel: perCore(3),
			command:  `scripts/test postgres -race ./test/e2e $FLAGS`,
		},
		{
			name:     sqlServerBranches,
			about:    "SQL Server's branches of shared code, on MariaDB",
			group:    groupAll,
			alone:    true,
			parallel: perCore(3),
			// The tag is in GOFLAGS so that it also applies to the server that the tests build.
			command: `export GOFLAGS="$("$GO" env GOFLAGS) -tags=sqlserverbranches"
				scripts/test mysql -run '` + conformance + `' ./storage/mysql $FLAGS
				scripts/test mysql ./test/e2e $FLAGS`,
		},
		{
			name:     "relay",
			about:    "Sources and destinations with Kafka, RabbitMQ and NATS",
			group:    groupAll,
			alone:    true,
			parallel: 8,
			command:  `scripts/test sqlite,postgres ./test/relay -relay $FLAGS`,
		},
		{
			name:     "sdks",
			about:    "The conformance scenarios of each SDK",
			group:    groupAll,
			alone:    true,
			parallel: 32,
			command: `scripts/test sqlite,postgres,mysql --progress -skip '` + sdkPackages + `|` + sdkGuides + `' \
				./test/sdk -sdk="$SDKS" $FLAGS`,
		},
		{
			name:     "sdk-packages",
			about:    "Each SDK's own linters and tests",
			group:    groupAll,
			alone:    true,
			parallel: 4,
			command:  `scripts/test sqlite,postgres,mysql --progress -run '` + sdkPackages + `' ./test/sdk -sdk="$SDKS" $FLAGS`,
		},
		{
			name:     "sdk-guides",
			about:    "The SDKs' tutorials, framework pages and demo",
			group:    groupAll,
			alone:    true,
			parallel: 32,
			command:  `scripts/test sqlite,postgres --progress -run '` + sdkGuides + `' ./test/sdk -sdk="$SDKS" $FLAGS`,
		},
		{
			name:    "mongodb",
			about:   "The MongoDB backend on a replica set",
			group:   groupAll,
			alone:   true,
			command: `scripts/test mongodb ./storage/mongodb/... ./test/client/mongotx $FLAGS`,
		},
		{
			name:  "mongodb-sharded",
			about: "The quicker part of those tests through mongos",
			group: groupAll,
			alone: true,
			// The first three tests start their own servers, so they would only repeat the previous suite.
			command: `scripts/test mongos \
				-skip 'TestCluster|TestStandaloneServer|SlowReadIsNotALostMajority|TestSuite/(Messages|Inspector|Operator)' \
				./storage/mongodb ./test/client/mongotx $FLAGS`,
		},
		{
			name:     "mongodb-cluster",
			about:    "The built server while shards move and fail",
			group:    groupAll,
			alone:    true,
			parallel: 3,
			command:  `scripts/test sqlite -race ./test/cluster -cluster $FLAGS`,
		},

		// Longest first.
		{
			name:     "torture-schedules",
			about:    "100 schedules of faults, and planted bugs",
			group:    groupTorture,
			parallel: 4,
			// In its directory, go test prints the progress of the schedules at once.
			command: `"$GO" test -C test/stress -vet=off -timeout=0 -run 'TestTorture|TestMutants' -schedules=100 -mutants $FLAGS`,
		},
		{
			name:  "torture-fences",
			about: "Conformance must fail if any fence is weakened, or a rule of the keys is broken",
			group: groupTorture,
			command: `scripts/test sqlite,postgres,mysql,mongodb -run 'TestFenceMutants|TestKeyMutants' \
				./storage/sqlite ./storage/postgres ./storage/mysql ./storage/mongodb $FLAGS`,
		},
		{
			name:     "torture-mongos",
			about:    "Conformance and load at full size through mongos",
			group:    groupTorture,
			parallel: perCore(2),
			command:  `scripts/test mongos -run '_Torture$|` + conformance + `' -skip TestFenceMutants ./storage/mongodb ./test/e2e $FLAGS`,
		},
		{
			name:     "torture-load",
			about:    "The end-to-end crash and load tests at full size",
			group:    groupTorture,
			parallel: perCore(3),
			command:  `scripts/test sqlite,postgres,mysql -run '_Torture$' ./test/e2e $FLAGS`,
		},
		{
			name:  "torture-conformance",
			about: "The conformance suite at full size",
			group: groupTorture,
			command: `scripts/test sqlite,postgres,mysql -run '` + conformance + `' \
				./storage/sqlite ./storage/postgres ./storage/mysql $FLAGS`,
		},
		{
			name:     "torture-cluster",
			about:    "Ten failovers and long outages of shards",
			group:    groupTorture,
			parallel: 3,
			command:  `scripts/test sqlite -run '_Torture$' -skip ReplicaKilledInTransaction ./test/cluster -cluster $FLAGS`,
		},
		{
			name:     "torture-relay",
			about:    "10,000 events on each route, through crashes",
			group:    groupTorture,
			parallel: 8,
			command:  `scripts/test sqlite,postgres -run '_Torture$' ./test/relay -relay $FLAGS`,
		},
		{
			name:    "torture-bench",
			about:   "A brief run of the comparison benchmark",
			group:   groupTorture,
			command: `"$GO" test -C ./bench/cmd/queuebox-bench -vet=off -count=1 -timeout=30m -run '_Torture$' . $FLAGS`,
		},
		{
			name:    "torture-recovery",
			about:   "The documented recovery time on MongoDB",
			group:   groupTorture,
			alone:   true,
			command: `scripts/test sqlite -run ReplicaKilledInTransaction ./test/cluster -cluster $FLAGS`,
		},
		{
			name:     "torture-sdks",
			about:    "Each SDK scenario must detect a defect",
			group:    groupTorture,
			alone:    true,
			parallel: 32,
			command:  `scripts/test sqlite,postgres -run '_Torture$' ./test/sdk -sdk="$SDKS" $FLAGS`,
		},

		// Longest first. Each repeats a part of make test-all that the quick suite cannot run.
		{
			name:    "smoke-conformance",
			about:   "Short conformance on PostgreSQL and MariaDB",
			group:   groupSmoke,
			command: `scripts/test postgres,mysql -short -run '` + conformance + `' ./storage/postgres ./storage/mysql $FLAGS`,
		},
		{
			name:     "smoke-sdks",
			about:    "A few scenarios of each SDK",
			group:    groupSmoke,
			parallel: 32,
			command: `scripts/test sqlite,postgres \
				-run 'TestConformance/./^(Enqueue|Outcomes|Payloads|FollowUps|Token|TransactionComplete)$' \
				./test/sdk -sdk="$SDKS" $FLAGS`,
		},
		{
			name:  "smoke-race",
			about: "The concurrent packages, with the race detector",
			group: groupSmoke,
			command: `scripts/test sqlite -race ./server/internal/broker/{coalesce,dispatch,lease} ./storage/internal/core \
				github.com/queuebox/queuebox/client/go $FLAGS`,
		},
		{
			name:    "smoke-mongodb",
			about:   "Claims, settlements and the fence on MongoDB",
			group:   groupSmoke,
			command: `scripts/test mongodb -short -run 'TestSuite/Messages/settable/(claims|settlements|fences|ordering)' ./storage/mongodb $FLAGS`,
		},
		{
			name:     "smoke-e2e",
			about:    "The short end-to-end tests on PostgreSQL",
			group:    groupSmoke,
			parallel: perCore(2),
			command:  `scripts/test postgres -short ./test/e2e $FLAGS`,
		},
		{
			name:  "smoke-offline",
			about: "The backends' tests without a server, and the test tools",
			group: groupSmoke,
			command: `scripts/test sqlite -short ./storage/{postgres,mysql,mongodb,storagetest} $FLAGS
				scripts/test sqlite ./test/suites ./test/testutil/{need,testreport} $FLAGS`,
		},

		{
			name:     "sqlserver",
			about:    "SQL Server, on QUEUEBOX_TEST_MSSQL or with Compose",
			parallel: perCore(2),
			command: `scripts/test mssql -race -timeout=100m -skip '^TestPreflight(AsDatabaseOwner)?$' \
				./storage/mssql/... ./test/e2e ./test/stress ./test/client/clienttx ./cmd/queuebox-server $FLAGS`,
		},
	}
}
