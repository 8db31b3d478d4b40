package storagetest

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// clientTxTests covers client transactions (E12), using the statements that TransactionSQL returns.
func clientTxTests() []testCase {
	return []testCase{
		{name: "E12_statements_have_each_placeholder_once_and_in_order", clocks: settable, run: clientTxPlaceholders, offline: true},
		{name: "E12_enqueue/ingest_preserves_fields", clocks: settable, run: clientTxEnqueue},
		{name: "E12_enqueue/delay_starts_at_statement", clocks: settable, run: clientTxDelays},
		{name: "E12_enqueue/limits_are_checked_by_the_statement", clocks: settable, run: clientTxLimits},
		{name: "E12_enqueue/rolled_back_transaction_leaves_nothing", clocks: settable, run: clientTxEnqueueRolledBack},
		{name: "E12_E1_enqueue/duplicate_is_dropped", clocks: settable, run: clientTxDuplicate},
		{name: "E12_E1_duplicate_ignores_an_open_settlement", clocks: settable, run: clientTxDuplicateWhileOpen, needs: capRowLocks},
		{name: "E12_E3_enqueue/reused_key_becomes_dead_message", clocks: settable, run: clientTxReused},
		{name: "E12_enqueue/concurrent_replicas_ingest_once", clocks: bothClocks, run: clientTxIngestedOnce},
		{name: "E12_O5_enqueue/sequential_transactions_keep_key_order", clocks: bothClocks, run: clientTxOrder},
		{name: "E12_O5_enqueue/locked_idempotency_key_preserves_order", clocks: bothClocks, run: clientTxLockedKeyOrder, needs: capKeyLocks},
		{name: "E12_E6_enqueue/waiting_ingest_does_not_hold_ordering_key", clocks: realClock, run: clientTxLockedKey, needs: capKeyLocks},
		{name: "E12_O6_settle/finish_advances_key", clocks: settable, run: clientTxKeyAdvances},
		{name: "E12_O7_settle/dead_head_blocks_its_key", clocks: settable, run: clientTxBlocks},
		{name: "E12_outcome/readable_before_and_after_finish", clocks: settable, run: clientTxOutcome},
		{name: "E12_settle/retry_on_last_attempt_is_dead", clocks: settable, run: clientTxLastAttempt},
		{name: "E12_S14_settle/retry_after_cancel_request_is_cancelled", clocks: settable, run: clientTxCancelled},
		{name: "E12_E7_settle/retry_after_the_expire_time_is_dead", clocks: settable, run: clientTxExpired},
		{name: "E12_settle/retry_uses_delay_or_policy", clocks: settable, run: clientTxRetryDelay},
		{name: "E12_S9_settle/error_is_truncated_at_rune_boundary", clocks: settable, run: clientTxErrorText},
		{name: "E12_finish/concurrent_replicas_finish_once", clocks: bothClocks, run: clientTxFinishedOnce},
		{name: "E12_finish/locked_row_keeps_mark", clocks: settable, run: clientTxFinishLocked, needs: capRowLocks},
		{name: "E12_late_commit_is_not_skipped", clocks: bothClocks, run: clientTxLateCommit, needs: capRowLocks},
		{name: "E12_open_transaction_does_not_block_others", clocks: realClock, run: clientTxOpen, slow: true, needs: capRowLocks},
		{name: "E12_O1_O9_random_transactions", clocks: realClock, run: clientTxRandom, slow: true},
	}
}

// clientTxIsolationTests returns the tests that settle messages in client transactions at each
// isolation level.
func clientTxIsolationTests() []testCase {
	var tests []testCase
	for _, level := range []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "SNAPSHOT", "IMMEDIATE"} {
		at := func(name string, clocks clock, run func(*testing.T, *env, string)) testCase {
			return testCase{
				name: "E12_" + strings.ReplaceAll(strings.ToLower(level), " ", "_") + "/" + name, clocks: clocks,
				run:   func(t *testing.T, e *env) { t.Helper(); run(t, e, level) },
				needs: capIsolation(level),
			}
		}
		tests = append(tests,
			at("commit_has_same_effect_as_Settle", settable, clientTxSettle),
			at("rollback_keeps_claim", settable, clientTxMarkRolledBack),
			at("S1_S2_R3_invalid_claim_is_rejected", settable, clientTxFence),
			at("commit_after_lease_end_settles", bothClocks, clientTxLeaseEnds),
			at("rollback_after_lease_end_allows_reclaim", settable, clientTxRollbackLate),
			at("killed_session_releases_row", settable, clientTxKilled),
			at("S13_lock_wait_past_lease_end_is_rejected", realClock, clientTxLocked),
		)
	}
	return tests
}

// clientTxPayload is the maximum payload size, in bytes, that tests pass to Ingest.
const clientTxPayload = 1 << 20

// IngestPage returns the parameters that ingest up to limit rows and create no queue.
func IngestPage(limit int) storage.IngestParams {
	return storage.IngestParams{Rows: storage.IncomingFilter{Limit: limit}, MaxPayloadBytes: clientTxPayload}
}

// sqlOf returns the named client transaction statement for the test queue.
func (e *env) sqlOf(t require.TestingT, name string) string {
	got, err := e.store.TransactionSQL(e.queue.Name)
	require.NoError(t, err)
	for _, s := range got.Statements {
		if s.Name == name {
			return s.SQL
		}
	}
	require.Fail(t, "no statement "+name)
	return ""
}

func (e *env) begin(t require.TestingT, level string) ClientSession {
	return e.in.ClientTx.Begin(t, level)
}

// anyLevel returns a supported isolation level, for tests in which the level does not matter.
func (e *env) anyLevel() string { return e.in.ClientTx.Levels[0] }

// mark runs the SQL statement that settles claim c with action a inside client transaction s. It
// does not commit.
func (e *env) mark(s ClientSession, t require.TestingT, c storage.Claimed, a storage.Action) ([][]string, error) {
	return e.markAs(s, t, settlement(c, a))
}

func (e *env) markAs(s ClientSession, t require.TestingT, item storage.Settlement) ([][]string, error) {
	name, args := markArgs(item)
	return s.Query(e.sqlOf(t, name), args...)
}

func markArgs(item storage.Settlement) (name string, args []any) {
	args = []any{wireid.Message(item.Ref), wireid.Token(item.Token)}
	switch item.Action {
	case storage.ActionComplete:
		return storage.TransactionComplete, append(args, item.Result)
	case storage.ActionRetry:
		var delay any
		if item.HasDelay {
			delay = item.Delay.Milliseconds()
		}
		return storage.TransactionRetry, append(args, delay, item.Error)
	default:
		return storage.TransactionDeadLetter, append(args, item.ReasonCode, item.Error)
	}
}

// commitMark settles item in a new client transaction and commits it. It returns the result row of
// the settlement statement.
func (e *env) commitMark(t *testing.T, item storage.Settlement) []string {
	t.Helper()
	s := e.begin(t, e.anyLevel())
	rows, err := e.markAs(s, t, item)
	require.NoError(t, err)
	require.Len(t, rows, 1, "the mark returns one row")
	require.NoError(t, s.Commit())
	return rows[0]
}

// enqueueInTx runs the client enqueue statement for m, without committing.
func (e *env) enqueueInTx(s ClientSession, t require.TestingT, m storage.NewMessage) error {
	var attributes, delay, available, expire any
	if m.Attributes != nil {
		attributes = jsonOf(m.Attributes)
	}
	if m.Delay > 0 {
		delay = m.Delay.Milliseconds()
	}
	if !m.AvailableTime.IsZero() {
		available = e.timeArg(m.AvailableTime)
	}
	if !m.ExpireTime.IsZero() {
		expire = e.timeArg(m.ExpireTime)
	}
	_, err := s.Query(e.sqlOf(t, storage.TransactionEnqueue), m.Payload, m.ContentType, attributes, m.IdempotencyKey,
		m.OrderingKey, m.Priority, delay, available, m.MaxAttempts, expire)
	return err
}

// timeArg converts a time to the type that the engine's client statements expect.
func (e *env) timeArg(at time.Time) any {
	if e.caps.Name == "postgres" {
		return at
	}
	return at.UnixMilli()
}

// commitEnqueue enqueues messages in a new client transaction and commits.
func (e *env) commitEnqueue(t *testing.T, ms ...storage.NewMessage) {
	t.Helper()
	s := e.begin(t, e.anyLevel())
	for _, m := range ms {
		require.NoError(t, e.enqueueInTx(s, t, m))
	}
	require.NoError(t, s.Commit())
}

// ingest creates messages from the rows that client transactions enqueued. It calls Ingest until no
// work remains and returns the totals.
func (e *env) ingest(t *testing.T) (sum storage.IngestResult) {
	t.Helper()
	for {
		res, err := e.store.Ingest(t.Context(), IngestPage(100))
		require.NoError(t, err, "ingest")
		if res.Inserted+res.Duplicates+res.Reused > 0 {
			e.checkNow(t, res.Now)
		}
		sum.Inserted += res.Inserted
		sum.Duplicates += res.Duplicates
		sum.Reused += res.Reused
		require.Len(t, res.InsertedQueues, res.Inserted)
		require.Len(t, res.DuplicateQueues, res.Duplicates)
		sum.InsertedQueues = append(sum.InsertedQueues, res.InsertedQueues...)
		sum.DuplicateQueues = append(sum.DuplicateQueues, res.DuplicateQueues...)
		sum.ReusedQueues = append(sum.ReusedQueues, res.ReusedQueues...)
		sum.Refused += res.Refused
		sum.Ready = append(sum.Ready, res.Ready...)
		if !res.More {
			return sum
		}
	}
}

// finishMarks applies the settlements that client transactions recorded, by calling ApplyMarks until no
// work remains. It merges the results, keeping only the test queue's messages in sum.Finished.
func (e *env) finishMarks(t *testing.T) (sum storage.ApplyMarksResult) {
	t.Helper()
	for {
		res, err := e.store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 100})
		require.NoError(t, err, "finish")
		e.checkNow(t, res.Now)
		for _, f := range res.Finished {
			if f.Ref.QueueID == e.queue.ID {
				sum.Finished = append(sum.Finished, f)
			}
		}
		sum.Ready = append(sum.Ready, res.Ready...)
		if !res.More {
			return sum
		}
	}
}

// readOutcome runs the TransactionOutcome statement for claim c and returns its result row, or nil
// if there is none.
func (e *env) readOutcome(t *testing.T, c storage.Claimed) []string {
	t.Helper()
	s := e.begin(t, e.anyLevel())
	rows, err := s.Query(e.sqlOf(t, storage.TransactionOutcome), wireid.Message(c.Message.Ref), wireid.Token(c.Token))
	require.NoError(t, err)
	require.NoError(t, s.Commit())
	require.LessOrEqual(t, len(rows), 1)
	if len(rows) == 0 {
		return nil
	}
	return rows[0]
}

func clientTxPlaceholders(t *testing.T, e *env) {
	got, err := e.store.TransactionSQL(e.queue.Name)
	require.NoError(t, err)
	require.Equal(t, storage.TransactionContract, got.Version)
	names := make([]string, 0, len(got.Statements))
	for _, s := range got.Statements {
		names = append(names, s.Name)
		// Placeholder syntax differs by engine.
		sign, numbered := "?", false
		switch e.caps.Name {
		case "postgres":
			sign, numbered = "$", true
		case "mssql":
			sign, numbered = "@p", true
		}
		pattern := regexp.QuoteMeta(sign)
		if numbered {
			pattern += `\d+` // not @payload
		}
		var want []string
		for i := range s.Parameters {
			placeholder := sign
			if numbered {
				placeholder += strconv.Itoa(i + 1)
			}
			want = append(want, placeholder)
		}
		require.Equal(t, want, regexp.MustCompile(pattern).FindAllString(s.SQL, -1), s.Name)
		// Statements must not contain characters that some client libraries mistake for placeholders.
		require.NotContains(t, s.SQL, "%", s.Name)
		require.NotContains(t, s.SQL, ":", s.Name)
		if sign != "?" {
			require.NotContains(t, s.SQL, "?", s.Name)
		}
	}
	require.Subset(t, names, []string{
		storage.TransactionEnqueue, storage.TransactionComplete, storage.TransactionRetry,
		storage.TransactionDeadLetter, storage.TransactionOutcome,
	})
}
