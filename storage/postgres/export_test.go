package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// RenumberQueue gives a new queue the next id in the series 1, 2, 3. Query costs depend on the order
// of queues in an index, so random ids would make measurements vary between runs.
func (s *Store) RenumberQueue(ctx context.Context, name string) (storage.Queue, error) {
	const sql = `UPDATE queuebox.queue SET queue_id = (SELECT coalesce(max(queue_id), 0) + 1 FROM queuebox.queue WHERE queue_id < 100000)
		WHERE name = $1::text`
	if err := s.write(ctx, "renumber queue", s.sql.QueueLock.exec(none{}), step{sql: s.schema.Rewrite(sql), args: []any{name}}); err != nil {
		return storage.Queue{}, err
	}
	return s.GetQueue(ctx, name)
}

// SessionSettings is the statement that configures the store's sessions.
const SessionSettings = sessionSettings

// Statements returns the compiled statements by name. Their parameters are numbered in the order
// of the fields of their argument types.
func Statements() (map[string]string, error) {
	loaded, err := loadStatements("queuebox", "")
	if err != nil {
		return nil, err
	}
	texts := map[string]string{}
	for name, c := range loaded.byName {
		texts[name] = c.sql
	}
	return texts, nil
}

// CheckColumns fails unless result has the columns that the store reads from the named statement.
func (s *Store) CheckColumns(name string, result []pgconn.FieldDescription) error {
	_, err := s.sql.byName[name].findColumns(result)
	return err
}

// RewriteStatements replaces the text of each of the store's statements.
func (s *Store) RewriteStatements(rewrite func(name, sql string) string) {
	for name, c := range s.sql.byName {
		c.sql = rewrite(name, c.sql)
	}
}

func (s *Store) VacuumTable(ctx context.Context, name string) error { return s.vacuumTable(ctx, name) }

// PreparedStatements returns the number of prepared statements in one of the store's sessions.
func (s *Store) PreparedStatements(ctx context.Context) (n int, err error) {
	err = s.pool.QueryRow(ctx, "SELECT count(*) FROM pg_prepared_statements").Scan(&n)
	return n, err
}

func ConnectCause(err error) error { return connectCause(err) }

// Vacuumer lets a test drive the vacuum loop one iteration at a time.
type Vacuumer struct{ v *vacuumer }

// Vacuum runs one iteration of the vacuum loop, ignoring any backoff, and returns the tables that
// it vacuumed. rows is the minimum number of obsolete row versions that a table must have.
func (v *Vacuumer) Vacuum(ctx context.Context, s *Store, rows int64) ([]string, error) {
	if v.v == nil {
		v.v = newVacuumer()
	}
	clear(v.v.notBefore)
	return s.vacuum(ctx, v.v, rows)
}

// SetOldSnapshotAge sets the age at which a transaction that hinders VACUUM triggers a warning.
func (v *Vacuumer) SetOldSnapshotAge(age time.Duration) { v.v.warnAge = age }

// VacuumPace is the ratio of the pause after a VACUUM to its duration.
const VacuumPace = vacuumPace

// Backoff returns the time until the table may be vacuumed again.
func (v *Vacuumer) Backoff(table string) time.Duration { return time.Until(v.v.notBefore[table]) }

// SweepKeysAt is SweepKeys with an explicit local time.
func (s *Store) SweepKeysAt(ctx context.Context, p storage.SweepKeysParams, now time.Time) (storage.SweepKeysResult, error) {
	return s.sweepKeysAt(ctx, p, now)
}

// SlowSweeps makes every search for undeliverable messages count as very slow, by the given clock.
func (s *Store) SlowSweeps(now func() time.Time) {
	s.sweepWindow.now = now
	s.sweepWindow.slow = 0
	s.sweepWindow.pace = retry.Pace(rescanInterval.Microseconds())
}

// ZeroCostThresholds makes sweeps record every empty range and remove unused ordering keys
// immediately.
func (s *Store) ZeroCostThresholds() {
	s.emptyKeys.slowPage, s.slowKeyLookup = 0, 0
}

// KeepKeys makes SweepKeys keep unused ordering keys for the whole idle period, even if they are
// slow to look up.
func (s *Store) KeepKeys() { s.slowKeyLookup = time.Hour }

// ClaimTogether serves the claims with one claim_ready statement. The result of a claim that the
// statement did not serve is nil.
func (s *Store) ClaimTogether(ctx context.Context, params ...storage.ClaimParams) ([]*storage.ClaimResult, error) {
	claims := make([]*readyClaim, len(params))
	for i, p := range params {
		todo := make([]int, len(p.Calls))
		for k := range todo {
			todo[k] = k
		}
		claims[i] = &readyClaim{params: p, request: newClaimRequest(p, todo)}
	}
	err := s.runReady(ctx, claims)
	out := make([]*storage.ClaimResult, len(params))
	for i, c := range claims {
		if c.served {
			out[i] = &storage.ClaimResult{Calls: make([]storage.ClaimOutcome, len(c.params.Calls))}
			c.rows.addTo(c.params, c.request.todo, out[i])
		}
	}
	return out, err
}

// Query runs a statement as the checks do.
func (s *Store) Query(ctx context.Context, text string) ([][]string, error) {
	return s.query(ctx, text)
}
