package e2e

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Eight writers enqueue each new version of a row while they hold the row's lock. The first
// versions accumulate before any replica runs, and each replica is killed once.
//
// Rules: O10
func TestCommitOrder_VersionsOfLockedRowsArriveInOrder_Torture(t *testing.T) {
	need.Slow(t, "load with server crashes")
	EachConcurrently(t, func(t *testing.T, db *Database) {
		total := need.Size(400, 10_000)
		app, log := newApplication(t, db), &versionLog{ids: map[string][]string{}}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()

		updates := make(chan int)
		defer close(updates)
		for writer := range 8 {
			running.Go(func() {
				for account := range updates {
					assert.NoError(t, app.transact(ctx, func(ctx context.Context, tx transaction) error {
						return publishVersion(ctx, tx, account, writer%2 == 0)
					}))
				}
			})
		}
		// Consecutive updates go to one row, so that writers compete for its lock.
		sent := 0
		write := func(n int) {
			for end := sent + n; sent < end; sent++ {
				updates <- sent / 4 % accounts
			}
		}

		write(total / 5)
		var servers []*Server
		for range db.Servers {
			s := db.Start(t, "--queue-max-attempts=0")
			servers = append(servers, s)
			for range 2 {
				c := s.Client(t)
				running.Go(func() { log.consume(ctx, c) })
			}
		}
		for _, s := range []*Server{servers[0], servers[len(servers)-1]} {
			before := sent
			write(total / 5)
			log.await(t, before+1)
			s.Kill()
			write(total / 5)
			s.Restart()
		}
		log.await(t, total)
		for _, ids := range log.ids {
			require.Len(t, ids, total/accounts)
		}
	})
}

// publishVersion enqueues the next version of an account. If writeFirst is set, the transaction
// obtains its id before it waits for the row lock, so that id order differs from commit order.
func publishVersion(ctx context.Context, tx transaction, account int, writeFirst bool) error {
	if writeFirst {
		if err := tx.insertOrder(ctx); err != nil {
			return err
		}
	}
	version, err := tx.nextVersion(ctx, account)
	if err != nil {
		return err
	}
	_, err = tx.enqueue(ctx, Message{Queue: "q", Payload: strconv.Itoa(version), OrderingKey: fmt.Sprint("account-", account)})
	return err
}

// A versionLog checks the versions that workers receive.
type versionLog struct {
	mu sync.Mutex
	// ids maps an ordering key to the message id of each version received so far.
	ids      map[string][]string
	received int
	problem  error
}

// consume records and completes messages until ctx ends. It ignores errors, because its replica may
// be down and every message that it fails to complete is delivered again.
func (l *versionLog) consume(ctx context.Context, c *Client) {
	for ctx.Err() == nil {
		out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: accounts / 2, LeaseMs: 5000, WaitMs: 1000})
		if err != nil {
			time.Sleep(20 * time.Millisecond)
		}
		var handlers sync.WaitGroup
		for _, m := range out.GetMessages() {
			l.record(m.GetMessage())
			handlers.Go(func() { _, _ = c.Complete(ctx, completion("q", m)) })
		}
		handlers.Wait()
	}
}

// record accepts a key's next version, or another delivery of an earlier message.
func (l *versionLog) record(m *queueboxv1.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := m.GetOrderingKey()
	switch version, _ := strconv.Atoi(string(m.GetPayload())); {
	case l.problem != nil:
	case version == len(l.ids[key])+1:
		l.ids[key] = append(l.ids[key], m.GetMessageId())
		l.received++
	case version < 1 || version > len(l.ids[key]):
		l.problem = fmt.Errorf("%s: version %q arrived after version %d", key, m.GetPayload(), len(l.ids[key]))
	case l.ids[key][version-1] != m.GetMessageId():
		l.problem = fmt.Errorf("%s: version %d is stored twice", key, version)
	}
}

// await waits until n versions have arrived. Its timeout applies to each version.
func (l *versionLog) await(t *testing.T, n int) {
	t.Helper()
	progress := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		require.NoError(t, l.problem)
		return l.received
	}
	for seen := progress(); seen < n; seen = progress() {
		eventuallyWithin(t, 3*hangTimeout, fmt.Sprintf("more than %d versions", seen), func() bool { return progress() > seen })
	}
}

// Rules: O10
func TestCommitOrder_RequestsDoNotOvertakeCommittedTransactions(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		app, c := newApplication(t, db), db.Start(t).Client(t)
		second := &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("second"), OrderingKey: "key"}
		for range 5 {
			for _, call := range []string{"Enqueue", "BatchEnqueue", "Complete"} {
				var step *queueboxv1.CompleteRequest
				if call == "Complete" {
					enqueue(t, c, "steps", "step")
					step = completion("steps", claimSoon(t, c, "steps", time.Hour))
					step.FollowUps = []*queueboxv1.EnqueueRequest{second}
				}
				app.commit(Message{Queue: "q", Payload: "first", OrderingKey: "key"})
				var err error
				switch call {
				case "Enqueue":
					_, err = c.Enqueue(callContext(t), second)
				case "BatchEnqueue":
					_, err = c.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{second}})
				default:
					_, err = c.Complete(callContext(t), step)
				}
				require.NoError(t, err, call)
				require.Equal(t, "first", string(completeNext(t, c).GetPayload()), call)
				require.Equal(t, "second", string(completeNext(t, c).GetPayload()), call)
			}
		}
	})
}

// completeNext waits for a message of queue "q" and completes it.
func completeNext(t *testing.T, c *Client) *queueboxv1.Message {
	t.Helper()
	m := claimSoon(t, c, "q", time.Hour)
	_, err := complete(t, c, "q", m)
	require.NoError(t, err)
	return m.GetMessage()
}
