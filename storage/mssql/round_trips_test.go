package mssql

import (
	"maps"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

var keyedEnqueue = storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: 7, IdempotencyKey: "k", ContentHash: [32]byte{1}}}}

func enqueueResponses() map[string]func(r faketds.Request) faketds.Response {
	return map[string]func(r faketds.Request) faketds.Response{
		"enqueue_queues": always(rows([]string{"now", "queue_id", "max_attempts", "default_group"}, []any{fakeNow, int64(7), int32(3), false})),
		"message_insert": always(rows([]string{"id"}, []any{int64(10)})),
	}
}

// roundTrips drains the request log and removes the parameter declarations from it.
func (x *exchange) roundTrips() []string {
	declarations := regexp.MustCompile(`: @[^+]*[^+ ]`)
	lines := x.drain()
	for i := range lines {
		lines[i] = declarations.ReplaceAllString(lines[i], "")
	}
	return lines
}

// A cycle with an idempotency key and a claim id takes 11 round trips. Two of them follow the one
// that takes the claim lock.
func TestCycle_RoundTrips(t *testing.T) {
	responses := enqueueResponses()
	maps.Copy(responses, claimResponses())
	maps.Copy(responses, settleResponses())
	store, x := openScripted(t, responses)
	enqueued, err := store.Enqueue(t.Context(), keyedEnqueue)
	require.NoError(t, err)
	require.EqualValues(t, 20, enqueued.Items[0].Ref.Position)
	_, err = store.Claim(t.Context(), storage.ClaimParams{
		QueueID: 7, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Minute, WorkerID: "me", ClaimID: storage.ClaimID{1}}},
		ScanFrom: []storage.ScanCursor{{Priority: 5, ReadyTime: fakeNow}},
	})
	require.NoError(t, err)
	_, err = store.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{{Ref: enqueued.Items[0].Ref, Action: storage.ActionComplete}}})
	require.NoError(t, err)
	require.Equal(t, []string{
		"idempotency_lock + enqueue_queues",
		"begin + message_insert + idempotency_add_last + commit",

		"claim_poll",
		"begin",
		"applock + claim_call_add + claim_lock",
		"claim_lease + claim_read + claim_call_record",
		"commit",

		"begin",
		"settle_lock",
		"complete_copy + message_delete",
		"commit",
	}, x.roundTrips())
}

// The batch returns the message's id before it commits, so an error that follows the id must still
// fail the request (D8). A duplicate key restarts it (E6).
//
// Rules: D8
func TestRoundTrips_ErrorAfterKeyedInsert(t *testing.T) {
	for name, c := range map[string]struct {
		statement string
		first     faketds.Response
		want      error
		trips     int
	}{
		"duplicate key":   {"idempotency_add_last", failing(errDuplicateKey, "duplicate"), nil, 4},
		"lock timeout":    {"idempotency_add_last", failing(errLockTimeout, "time out"), storage.ErrLocked, 2},
		"deleted queue":   {"message_insert", failing(nullViolation, "NULL"), storage.ErrQueueNotFound, 2},
		"failed commit":   {"commit", failing(errLogFull, "log is full"), storage.ErrOutcomeUnknown, 2},
		"lost connection": {"commit", faketds.Response{Drop: true}, storage.ErrOutcomeUnknown, 2},
	} {
		t.Run(name, func(t *testing.T) {
			store, x := openScripted(t, enqueueResponses())
			x.on(c.statement, func(faketds.Request) faketds.Response {
				delete(x.responses, c.statement)
				return c.first
			})
			_, err := store.Enqueue(t.Context(), keyedEnqueue)
			require.ErrorIs(t, err, c.want)
			require.Len(t, x.drain(), c.trips)
		})
	}
}

// An error that ends the batch before its COMMIT, such as a missing column, is followed by error 266.
// The caller must see the cause.
func TestRoundTrips_TransactionCountErrorHidesNothing(t *testing.T) {
	for number, want := range map[int32]error{errNoColumn: storage.ErrSchema, errNoTable: storage.ErrSchema, errLockTimeout: storage.ErrLocked} {
		response := failing(errTransactionCount, "Transaction count after EXECUTE indicates a mismatch.")
		response.Earlier = []faketds.Error{{Number: number, Message: "the cause"}}
		store, x := openScripted(t, enqueueResponses())
		x.on("message_insert", always(response))
		_, err := store.Enqueue(t.Context(), keyedEnqueue)
		require.ErrorIs(t, err, want, number)
		require.ErrorContains(t, err, "the cause")
	}
}
