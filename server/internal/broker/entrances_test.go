package broker_test

import (
	"cmp"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

// commitRow enqueues m in a client transaction, and returns why ingestion refused it, or nil.
func commitRow(h *replicatest.Replica, m storage.NewMessage) error {
	ctx := h.T.Context()
	db, err := sql.Open("sqlite", "file:"+h.Path+"?_pragma=busy_timeout(60000)")
	require.NoError(h.T, err)
	_, err = db.ExecContext(ctx, `INSERT INTO incoming (queue, payload, idempotency_key, ordering_key, group_key, batch_key, batch_queue, replace_pending)
		VALUES (?, '', ?, ?, ?, ?, ?, ?)`, m.Queue, m.IdempotencyKey, m.OrderingKey, m.GroupKey, m.Batch.Key, m.Batch.Queue, m.ReplacePending)
	require.NoError(h.T, errors.Join(err, db.Close()))
	replicatest.Pass(2)
	refused, err := h.Store.ListIncoming(ctx, storage.IncomingFilter{Queue: m.Queue, Refused: true, Limit: 1})
	require.NoError(h.T, err)
	if len(refused) > 0 {
		return errors.New(refused[0].Refusal)
	}
	return nil
}

// A router's copies are follow-ups.
//
// Rules: E16
func TestEntrances_EveryEntranceHasTheSameRules(t *testing.T) {
	type message = storage.NewMessage
	entrances := map[string]func(*replicatest.Replica, message) error{
		"enqueue": func(h *replicatest.Replica, m message) error {
			return replicatest.ErrorOf(h.EnqueueOne(h.T.Context(), access.Caller{}, m))
		},
		"follow-up": func(h *replicatest.Replica, m message) error {
			h.Add(1)
			return h.Apply(replicatest.Complete(h.Take(), m))
		},
		"import": func(h *replicatest.Replica, m message) error {
			items := []admin.ImportItem{{Imported: storage.Imported{NewMessage: m, State: storage.StatePending}}}
			return replicatest.ErrorOf(h.Import(h.T.Context(), access.Caller{}, m.Queue, items))
		},
		"schedule": func(h *replicatest.Replica, m message) error {
			if m.OrderingKey != "" || m.Batch.Key != "" {
				return errors.ErrUnsupported
			}
			spec := schedule.Spec{Queue: m.Queue, Name: "s", Cron: "0 0 1 6 *", GroupKey: m.GroupKey}
			if _, err := h.PutSchedule(h.T.Context(), access.Caller{}, spec); err != nil {
				return err
			}
			return replicatest.ErrorOf(h.RunSchedule(h.T.Context(), access.Caller{}, m.Queue, "s", m.IdempotencyKey))
		},
		"SQL": commitRow,
	}
	const credential = "postgres://app:secret@db/app"
	past := api.TickKey("nightly", time.Unix(86400, 0))
	future := api.TickKey("team/nightly", time.Date(2150, 1, 1, 0, 0, 0, 0, time.UTC))
	cases := map[string]struct {
		message
		refusal string
	}{
		"key of a rejected event":         {message{IdempotencyKey: "(rejected)1"}, "idempotency_key: must not start with"},
		"ordering key of rejected events": {message{Queue: "in.rejected", OrderingKey: "(rejected)"}, "ordering_key: must not be"},
		"key of a future tick":            {message{IdempotencyKey: future}, "reserved for ticks"},
		"credential as the queue":         {message{Queue: credential}, "queue: contains a token"},
		"credential as the batch queue":   {message{Batch: storage.BatchRef{Key: "b", Queue: credential}}, "batch_queue: contains a token"},
		"whitespace":                      {message{Queue: "new\u00a0"}, "whitespace"},
		"invalid text":                    {message{GroupKey: "\xff"}, "group_key: is not valid UTF-8"},

		"key of a past tick":         {message: message{IdempotencyKey: past}},
		"ordering key of a schedule": {message: message{IdempotencyKey: past, OrderingKey: "schedule/nightly"}},
		"key derived from a tick's":  {message: message{IdempotencyKey: future + "/step-2"}},
		"ordering key elsewhere":     {message: message{IdempotencyKey: "github:(rejected)", OrderingKey: "(rejected)"}},
	}
	for entrance, enter := range entrances {
		for name, tc := range cases {
			t.Run(entrance+"/"+name, func(t *testing.T) {
				replicatest.WithIdleReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
					m := tc.message
					m.Queue = cmp.Or(m.Queue, "new")
					m.IdempotencyKey = cmp.Or(m.IdempotencyKey, "key")
					err := enter(h.Start(), m)
					if errors.Is(err, errors.ErrUnsupported) {
						return // the entrance lacks the field
					}
					q, lookup := h.Store.GetQueue(t.Context(), m.Queue)
					if lookup == nil {
						_, lookup = h.Store.FindByKey(t.Context(), q.ID, m.IdempotencyKey)
					}
					if tc.refusal == "" {
						require.NoError(t, errors.Join(err, lookup))
						return
					}
					require.ErrorContains(t, err, tc.refusal)
					require.NotContains(t, err.Error(), "secret")
					if entrance == "schedule" { // storing the schedule has created its queue
						require.Error(t, lookup)
					} else {
						require.ErrorIs(t, lookup, storage.ErrQueueNotFound)
					}
				})
			})
		}
	}
}

// Rules: E16
func TestEntrances_ForgedRowLeavesRejectedEventsAlone(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		kept := storage.NewMessage{Queue: "in.rejected", IdempotencyKey: api.RejectedKey + "1", OrderingKey: api.RejectedKey}
		_, err := h.EnqueueWith(t.Context(), access.Caller{}, broker.EnqueueOptions{AllowReservedKeys: true}, kept)
		require.NoError(t, err)
		require.Error(t, commitRow(h, storage.NewMessage{Queue: kept.Queue, OrderingKey: api.RejectedKey, ReplacePending: true}))

		n, _, err := h.ResolveRefused(t.Context(), access.Caller{}, admin.ResolveRequest{Queue: kept.Queue, All: true})
		require.NoError(t, err)
		require.Equal(t, 1, n)
		replicatest.Pass(2)
		list, err := h.ListRefused(t.Context(), access.Caller{}, kept.Queue, api.Page{})
		require.NoError(t, err)
		require.Len(t, list.Messages, 1, "a retry does not admit the row")
		claimed := h.Poll(kept.Queue, "w", 2)
		require.Len(t, claimed, 1)
		require.Equal(t, kept.IdempotencyKey, claimed[0].Message.IdempotencyKey)
	})
}

// Rules: E16
func TestEntrances_TickCannotBeForestalledButCanBeForwarded(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.StoreSchedule(schedule.Spec{Queue: "q", Name: "s", Every: 10 * time.Second, Overlap: "wait"})
		replicatest.Pass(9)
		key := api.TickKey("s", time.Now().Add(time.Second))
		_, err := b.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", IdempotencyKey: key})
		require.ErrorContains(t, err, "reserved for ticks")

		tick := a.Take()
		require.Equal(t, key, tick.Message.IdempotencyKey)
		b.DB.Clock.Observe(time.Now().Add(-time.Minute), time.Now()) // as after a slow statement
		next := storage.NewMessage{Queue: "next", IdempotencyKey: key, OrderingKey: tick.Message.OrderingKey}
		require.NoError(t, b.Apply(replicatest.Complete(tick, next)))
	})
}
