package mongodb

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// turns is a set of in-process locks, one for each queue. It runs the store's transactions on a
// queue one at a time, in arrival order. Without it, they would have to poll the database until the
// queue's document was unlocked.
type turns struct {
	mu     sync.Mutex
	queues map[int64]*turn
}

type turn struct {
	taken     chan struct{}
	users     int          // holders, waiters and pending calls of noteConflicts
	conflicts atomic.Int64 // recent attempts that found the queue locked; only in Store.pacing
}

// take acquires the in-process lock of every listed queue, waiting if necessary.
func (ts *turns) take(ctx context.Context, queues []int64) (release func(), err error) {
	var undo []func()
	release = func() {
		for _, f := range slices.Backward(undo) {
			f()
		}
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(queues))) {
		t := ts.use(id, 1)
		undo = append(undo, func() { ts.use(id, -1) })
		select {
		case t.taken <- struct{}{}:
			undo = append(undo, func() { <-t.taken })
		case <-ctx.Done():
			release()
			return nil, ctx.Err()
		}
	}
	return release, nil
}

func (ts *turns) use(id int64, n int) *turn {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t := ts.queues[id]
	if t == nil {
		t = &turn{taken: make(chan struct{}, 1)}
		ts.queues[id] = t
	}
	t.users += n
	if t.users == 0 {
		delete(ts.queues, id)
	}
	return t
}

// abandonedAfter is how long a replica's transaction may be idle before other replicas abort it.
const abandonedAfter = 3 * time.Second

// killAbandoned rolls back the transactions of replicas that have died or stalled. Otherwise, such
// a transaction would keep its queue locked for a minute, even after its connection has closed.
// It works in the background, because its commands wait for every shard.
func (s *Store) killAbandoned(ctx context.Context) {
	if !s.killed.Start(500 * time.Millisecond) {
		return
	}
	go func(ctx context.Context) {
		err := s.killIdle(ctx, false)
		if err != nil && s.sharded {
			// MongoDB cannot list the transactions of one shard, but mongos lists its own. The driver
			// picks a mongos at random, so repeated calls reach each of them.
			err = s.killIdle(ctx, true)
		}
		if err != nil && !errors.Is(err, mongo.ErrClientDisconnected) && s.warned.Start(time.Minute) {
			s.log.WarnContext(ctx, "cannot roll back all abandoned transactions; a queue may stay locked for a minute", "error", describe(err))
		}
	}(context.WithoutCancel(ctx))
}

// killIdle rolls back the abandoned transactions that the shards list, or else those that one mongos
// lists. It selects them by the connection's appName, so it does not affect applications or other
// QueueBox installations.
func (s *Store) killIdle(ctx context.Context, ofRouter bool) error {
	ctx, cancel := context.WithTimeout(ctx, s.shardTimeout)
	defer cancel()
	cursor, err := s.client.Database("admin", localReads()).Aggregate(ctx, []bson.D{
		// If authentication is enabled, a shard lists the idle sessions that were opened through mongos
		// only if allUsers is set.
		doc("$currentOp", doc("idleSessions", true, "allUsers", s.sharded, "localOps", ofRouter)),
		doc("$match", doc("appName", bson.Regex{Pattern: "^" + regexp.QuoteMeta(s.appName)}, "active", false,
			"transaction.timeInactiveMicros", doc("$gte", abandonedAfter.Microseconds()))),
		doc("$replaceWith", doc("id", "$lsid.id")),
	})
	var sessions []bson.D
	if err == nil {
		err = cursor.All(ctx, &sessions)
	}
	if err != nil || len(sessions) == 0 { // an empty list would kill all of the user's sessions
		return err
	}
	s.log.WarnContext(ctx, "rolling back transactions that a replica abandoned", "transactions", len(sessions))
	return s.admin(ctx, doc("killSessions", sessions)).Err()
}
