package main

import (
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
)

// contender is one entry in the comparison: a queue system with a specific client configuration.
type contender struct {
	name, title, settings string
	// system names the queue system (see session.systems). load names the load generator that sends
	// it traffic.
	system, load string
	// keys is the number of ordering keys.
	keys int
	// rate, if nonzero, fixes the messages per second of a profile.
	rate int
	// prefetch is that of a QueueBox worker in a profile.
	prefetch int
	// totals is the query that counts the completed messages, and those among them that were
	// retried. Only a profile uses it.
	totals string
	// secure makes the production profile use TLS and a token between clients and replicas.
	secure bool
	// quick is true if the contender also runs in the --quick smoke test.
	quick bool
}

// measure is one benchmark scenario, such as throughput or latency, and the contenders that it
// compares. The report compares the first contender with each of the others.
type measure struct {
	name, title string
	payload     int
	// backlog, if nonzero, is an upper limit on the --backlog flag for this scenario.
	backlog    int
	contenders []contender
	// profile holds the parameters of a production or small-team workload, and workload is its
	// description in the report. Both are unset for other scenarios.
	profile  *drive.Profile
	workload string
}

const (
	oursBatch     = "BatchEnqueue, Claim, BatchSettle over 4 connections; default server settings"
	oursUnary     = "Enqueue, Claim, Complete over 4 connections; default server settings"
	oursWork      = "each handler waits for a durable completion; 2 producers call EnqueueBatch(1000); default server settings"
	riverBest     = "InsertManyFast(1000) from 2 goroutines, MaxWorkers 2000, FetchCooldown 2 ms, FetchPollInterval 20 ms (as in river bench), pool of 20; completions counted with Subscribe"
	graphileLocal = "addJobs(1000) from 2 loops; concurrentJobs 24, maxPoolSize 25, localQueue size 500, completeJobBatchDelay 0, failJobBatchDelay 0 (as on its performance page)"
	rawTable      = "pgmq-style SQL: jsonb body, index on vt, FOR UPDATE SKIP LOCKED, no fencing, prepared statements"
)

func batch1000(name string) contender {
	return contender{name: name, title: "QueueBox batch 1000", settings: "4 callers; " + oursBatch, system: "queuebox", load: "queuebox-batch-1000"}
}

func river(quick bool) contender {
	return contender{name: "river", title: "River", settings: riverBest, system: "river", load: "river", quick: quick}
}

// measures returns all benchmark scenarios, in the order in which the report shows them.
func measures() []measure {
	return []measure{
		productionMeasure("production", "Production profile: throughput", 0),
		productionMeasure("production-latency", "Production profile: latency at equal load", productionRate),
		withPrefetch(poolMeasure(4)),
		withPrefetch(poolMeasure(16)),
		withPrefetch(poolMeasure(64)),
		poolMeasure(256),
		transactionMeasure("transactions", "Small team: transactional enqueues at full load", 0),
		transactionMeasure("transactions-latency", "Small team: transactional enqueues at equal load", productionRate),
		{
			name: "throughput", title: "Throughput, 100-byte payload", payload: 100,
			contenders: []contender{
				batch1000("queuebox-batch-1000"),
				{name: "queuebox-batch-100", title: "QueueBox batch 100", settings: "8 callers; " + oursBatch, system: "queuebox", load: "queuebox-batch-100", quick: true},
				{name: "queuebox-worker-2000", title: "QueueBox Go Worker, 2000 handlers", settings: oursWork, system: "queuebox", load: "queuebox-worker-2000", quick: true},
				{name: "queuebox-unary-256", title: "QueueBox unary, 256 callers", settings: oursUnary, system: "queuebox", load: "queuebox-unary-256"},
				{name: "queuebox-unary-64", title: "QueueBox unary, 64 callers", settings: oursUnary, system: "queuebox", load: "queuebox-unary-64", quick: true},
				river(true),
				{name: "river-single", title: "River, single inserts", settings: "64 callers of Insert; workers as above", system: "river", load: "river-single"},
				{name: "pgmq-delete-1000", title: "raw SQL, read + delete 1000", settings: "4 connections; " + rawTable, system: "table", load: "pgmq-delete-1000"},
				{name: "pgmq-archive-1000", title: "raw SQL, read + archive 1000", settings: "4 connections; " + rawTable, system: "table", load: "pgmq-archive-1000"},
				{name: "pgmq-delete-100", title: "raw SQL, read + delete 100", settings: "8 connections; " + rawTable, system: "table", load: "pgmq-delete-100", quick: true},
				{name: "graphile-worker-local", title: "graphile-worker, localQueue 500", settings: graphileLocal, system: "graphile", load: "graphile-worker-local", quick: true},
				{name: "pg-boss-1000", title: "pg-boss, fetch 1000", settings: "4 loops of insert(1000), fetch(batchSize 1000), complete", system: "pgboss", load: "pg-boss-1000", quick: true},
			},
		},
		{
			name: "payload-4k", title: "Throughput, 4 KiB payload", payload: 4096, backlog: 20_000,
			contenders: []contender{
				batch1000("queuebox-batch-1000"),
				{name: "queuebox-batch-100", title: "QueueBox batch 100", settings: "8 callers; " + oursBatch, system: "queuebox", load: "queuebox-batch-100", quick: true},
				{name: "queuebox-worker-2000", title: "QueueBox Go Worker, 2000 handlers", settings: oursWork, system: "queuebox", load: "queuebox-worker-2000"},
				river(false),
				{name: "pgmq-delete-1000", title: "raw SQL, read + delete 1000", settings: "4 connections; " + rawTable, system: "table", load: "pgmq-delete-1000"},
			},
		},
		{
			name: "ordering", title: "Ordering keys, 100-byte payload", payload: 100,
			contenders: []contender{
				batch1000("queuebox-batch-1000"),
				{name: "queuebox-batch-1000-keyed", title: "QueueBox batch 1000, 10k ordering keys", settings: "4 callers; " + oursBatch, system: "queuebox", load: "queuebox-batch-1000", keys: 10_000},
			},
		},
	}
}
