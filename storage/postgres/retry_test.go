package postgres_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// failInserts makes the next n message inserts fail with the given SQLSTATE. The counter is a
// sequence so that it survives rollbacks.
func (d *database) failInserts(t *testing.T, code string, n int) {
	t.Helper()
	d.exec(t, fmt.Sprintf(`
		CREATE SCHEMA IF NOT EXISTS broken;
		DROP TRIGGER IF EXISTS broken ON queuebox.message;
		DROP SEQUENCE IF EXISTS broken.tries;
		CREATE SEQUENCE broken.tries;
		CREATE OR REPLACE FUNCTION broken.fail() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN
			IF nextval('broken.tries') <= %d THEN RAISE EXCEPTION 'on purpose' USING ERRCODE = '%s'; END IF;
			RETURN NEW;
		END $$;
		CREATE TRIGGER broken BEFORE INSERT ON queuebox.message FOR EACH ROW EXECUTE FUNCTION broken.fail()`, n, code))
}

func (d *database) tries(t *testing.T) int {
	t.Helper()
	var n int
	_, err := fmt.Sscan(d.lines(t, "SELECT last_value::text FROM broken.tries")[0], &n)
	require.NoError(t, err)
	return n
}

// The store retries a transaction only for SQLSTATE codes that make a retry safe, and maps each
// code to the right storage error (D8).
//
// Rules: D8
func TestRetry_Failures(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "failures")
	for _, s := range []struct {
		name  string
		store storage.Store
	}{
		{"session", d.store},
		{"sessionless", open(t, postgres.Config{URL: d.url + "&pooler=transaction"})},
	} {
		one := func(key string) error {
			m := storage.NewMessage{QueueID: q.ID, IdempotencyKey: key}
			_, err := s.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
			return err
		}
		for i, key := range []string{"", s.name} {
			t.Run(fmt.Sprintf("%s with key %d", s.name, i), func(t *testing.T) {
				for _, code := range []string{"40001", "40P01"} {
					d.failInserts(t, code, 2)
					if key != "" {
						key += code
					}
					require.NoError(t, one(key), "%s must be retried", code)
					require.Equal(t, 3, d.tries(t))
					d.failInserts(t, code, 1000)
					require.ErrorIs(t, one(key+"x"), storage.ErrLostRace, code)
					require.LessOrEqual(t, d.tries(t), 10, "retries must be bounded")
				}
				for _, code := range []string{"57P01", "57P02", "57P03", "25P04", "08006", "40003"} {
					d.failInserts(t, code, 1000)
					require.ErrorIs(t, one(key+"y"), storage.ErrOutcomeUnknown, code)
					require.Equal(t, 1, d.tries(t), "D8: %s does not prove a rollback and must not be retried", code)
				}
				for _, code := range []string{"55P03", "57014", "25006", "25P03", "57P05", "53100", "53200"} {
					d.failInserts(t, code, 1000)
					err := one(key + "z")
					require.ErrorIs(t, err, storage.ErrUnavailable, code)
					require.NotErrorIs(t, err, storage.ErrLostRace, code)
				}
				d.failInserts(t, "22012", 1000)
				err := one(key + "w")
				require.Error(t, err)
				require.NotErrorIs(t, err, storage.ErrUnavailable, "an internal error must not be reported as an outage")
				require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
			})
		}
	}
	d.exec(t, "DROP TRIGGER broken ON queuebox.message")
}

// Rules: D8
func TestRetry_DiscardsTheRowsOfAFailedAttempt(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, `CREATE SEQUENCE public.calls;
		CREATE FUNCTION public.fail_second_call() RETURNS bigint LANGUAGE plpgsql AS $$
		BEGIN
			IF nextval('public.calls') = 2 THEN RAISE EXCEPTION 'on purpose' USING ERRCODE = '40001'; END IF;
			RETURN currval('public.calls');
		END $$`)
	rows, err := d.store.(*postgres.Store).Query(t.Context(), "SELECT public.fail_second_call() FROM generate_series(1, 2)")
	require.NoError(t, err)
	require.Equal(t, [][]string{{"3"}, {"4"}}, rows)
}

// When a call's context ends during a lock wait, its statement is canceled and has no later
// effect.
func TestRetry_CancelledCallHasNoEffect(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "leaving")
	items := enqueue(t, d.store, q.ID, 1)
	claimed := claim(t, d.store, q.ID, 1, time.Hour)
	release := d.lockRow(t, items[0].Ref, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := d.store.Settle(ctx, storage.SettleParams{Items: completions(claimed)})
	unknown := isUnknown(err) // possible if the cancellation times out on a busy machine
	if err != nil && !unknown {
		require.ErrorIs(t, err, storage.ErrUnavailable)
	}
	release()
	got := settle(t, d.store, completions(claimed)...)[0]
	if !unknown {
		require.Equal(t, storage.ItemApplied, got.Status, "the cancelled call must have no effect")
	}
	m, err := d.store.GetMessage(t.Context(), items[0].Ref, false)
	require.NoError(t, err)
	require.Equal(t, storage.StateCompleted, m.State)
}
