package relay

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Two replicas route keyed events from every kind of source to every kind of destination, while the
// test kills replicas, brokers and the database. No event may be lost, first arrivals must be in key
// order, and a duplicate must have the id of the original (IN1, OB1).
//
// This test kills the shared brokers, so it does not run in parallel with other tests.
func TestCrash_EverySourceToEveryDestinationThroughCrashes_Torture(t *testing.T) {
	const keys = 20 // for each source
	rounds, perRound := need.Size(3, 10), need.Size(5, 50)
	protocols := allProtocols()
	total := len(protocols) * keys * rounds * perRound

	// Start the brokers concurrently. A missing one skips the test below.
	eachBroker := func(name string) {
		var wg sync.WaitGroup
		for _, p := range protocols[1:] {
			wg.Go(func() { t.Run(name+" "+p.name, func(t *testing.T) { p.broker.get(t) }) })
		}
		wg.Wait()
	}
	eachBroker("start")
	database := dbserver.StartPostgres(t, dbserver.Options{})
	storageURL := database.CreateDatabase("queuebox")
	_, err := backends.Migrate(t.Context(), storage.Config{URL: storageURL})
	require.NoError(t, err)

	var sources, destinations strings.Builder
	feeds, sinks := make([]*feed, len(protocols)), make([]*sink, len(protocols))
	for i, p := range protocols {
		feeds[i], sinks[i] = p.newFeed(t), p.newSink(t)
		fmt.Fprintf(&sources, "\n  %s: {queue: events, ordering-key: body.key, %s}", p.name, feeds[i].config)
		fmt.Fprintf(&destinations, "\n  %s: {concurrency: 64, timeout: 5s, %s}", p.name, sinks[i].config)
	}
	config := fmt.Sprintf("sources:%s\ndestinations:%s\nrouters: {events: {routes: [{to: [http, kafka, amqp, nats]}]}}", &sources, &destinations)
	replicas := []*replica{startReplica(t, storageURL, config, "--queue-lease=3s"), startReplica(t, storageURL, config, "--queue-lease=3s")}

	faults := []func(round int){
		func(round int) {
			replicas[round%2].Kill()
			replicas[round%2].Restart()
		},
		func(int) {
			for _, p := range protocols[1:] {
				p.broker.get(t).Kill()
			}
			eachBroker("restart")
		},
		func(int) {
			database.Kill()
			database.Start()
		},
	}
	// Like a real producer, publish repeats an event until it is accepted and only then continues.
	publish := func(f *feed, e feedEvent) {
		for attempt := len(e.key); t.Context().Err() == nil; attempt++ {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			err := f.publish(ctx, replicas[attempt%2].inbox, e)
			if cancel(); err == nil {
				return
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
	var publishers sync.WaitGroup
	t.Cleanup(publishers.Wait)
	starts := make([]chan struct{}, rounds)
	for round := range starts {
		starts[round] = make(chan struct{})
	}
	for i, p := range protocols {
		for k := range keys {
			publishers.Go(func() {
				for n := range rounds * perRound {
					select {
					case <-starts[n/perRound]:
						publish(feeds[i], numbered{fmt.Sprint(p.name, k), n}.event())
					case <-t.Context().Done():
					}
				}
			})
		}
	}

	// Each fault happens when the first events of its round have passed through every stage.
	began, httpPeer := time.Now(), sinks[0]
	for round := range rounds {
		close(starts[round])
		httpPeer.await(t, round*total/rounds+total/rounds/10)
		t.Logf("%3.0f s: fault %d after %d requests", time.Since(began).Seconds(), round, len(httpPeer.received()))
		faults[round%len(faults)](round)
	}
	for _, s := range sinks {
		s.await(t, total)
	}
	for _, queue := range []string{"events", "http", "kafka", "amqp", "nats"} {
		eventually(t, "queue "+queue+" to drain", func() bool {
			out, err := replicas[0].client.Admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
				Queue: queue, PageSize: 1, Filter: &queueboxv1.MessageFilter{States: []queueboxv1.MessageState{
					queueboxv1.MessageState_MESSAGE_STATE_PENDING, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING,
				}},
			})
			return err == nil && len(out.GetMessages()) == 0 && out.GetNextPageToken() == ""
		})
	}
	t.Logf("%3.0f s: all queues have drained", time.Since(began).Seconds())
	for i, p := range protocols {
		all := sinks[i].received()
		t.Logf("%s: %d events, %d duplicates", p.name, total, len(all)-total)
		requireKeyOrder(t, total, distinctBodies(t, all))
	}
}
