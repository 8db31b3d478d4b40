package main

import (
	"fmt"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
)

// poolMeasure returns the scenario in which a fixed pool of handlers works on a backlog.
func poolMeasure(handlers int) measure {
	p := &drive.Profile{Enqueue: drive.InBatches, Handlers: handlers, Producers: 1, Backlog: 4000}
	load := fmt.Sprintf("A producer keeps %d messages waiting, in calls of %d.", p.Backlog, drive.BatchSize)
	return smallTeamMeasure(fmt.Sprint("pool-", handlers), fmt.Sprintf("Small team: %d handlers", handlers), load, p, 0)
}

// withPrefetch adds a prefetching worker to a pool's scenario. It comes first, so that the report
// compares it with both the default worker and River.
func withPrefetch(m measure) measure {
	const prefetch = 64
	worker := m.contenders[0]
	worker.name = "queuebox-prefetch"
	worker.title = fmt.Sprint("QueueBox Go Worker, prefetch ", prefetch)
	worker.settings = fmt.Sprintf("one replica; EnqueueBatch; Prefetch %d, and otherwise default settings", prefetch)
	worker.prefetch = prefetch

	m.contenders = append([]contender{worker}, m.contenders...)
	return m
}

// transactionMeasure returns the scenario in which each transaction commits one application row and
// one message. A rate of zero means as fast as possible.
func transactionMeasure(name, title string, rate int) measure {
	p := &drive.Profile{Enqueue: drive.InTransactions, Handlers: 32, Producers: 16, Backlog: 500}
	pace := fmt.Sprintf("and pause while %d messages wait", p.Backlog)
	if rate > 0 {
		pace = fmt.Sprintf("%d times a second in total", rate)
	}
	load := fmt.Sprintf("%d writers each commit one application row and one message, %s.", p.Producers, pace)
	return smallTeamMeasure(name, title, load, p, rate)
}

// smallTeamMeasure completes p with what the workloads of a small team have in common.
func smallTeamMeasure(name, title, load string, p *drive.Profile, rate int) measure {
	p.Queues = []string{"jobs"}
	p.Instances = 1
	p.HandlerTime = time.Millisecond
	quick := rate == 0 && p.Handlers >= 32
	return measure{
		name: name, title: title, payload: drive.SmallPayload, profile: p,
		workload: fmt.Sprintf("One process consumes one queue with %d handlers, which each sleep for %v. %s "+
			"Each window starts on a new database, in which the benchmark counts the completed messages.", p.Handlers, p.HandlerTime, load),
		contenders: []contender{
			{
				name: "queuebox", title: "QueueBox Go Worker", system: "queuebox", load: "queuebox", rate: rate, quick: quick,
				settings: "one replica; EnqueueBatch or EnqueueTx; default client and server settings",
				totals:   queueboxTotals,
			},
			{
				name: "river", title: "River", system: "river", load: "river", rate: rate, quick: quick,
				settings: "InsertManyFast or InsertTx; FetchCooldown 1 ms, FetchPollInterval 50 ms",
				totals:   riverTotals,
			},
		},
	}
}
