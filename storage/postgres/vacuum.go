package postgres

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// Every claim, renewal and settlement leaves an obsolete row version (a dead tuple). A busy queue
// creates millions in the minute between autovacuum checks, so replicas run VACUUM themselves if
// their role allows it.
const (
	// vacuumInterval is how often a replica checks whether any table needs VACUUM.
	vacuumInterval = 5 * time.Second
	// The check is put off until the store has used vacuumCalls connections since the last one, so
	// that an idle replica rarely runs it.
	vacuumCalls = 50
	// A table needs VACUUM when the number of obsolete row versions reaches two thresholds:
	// vacuumRows, and vacuumShare times the number of live rows. The second makes VACUUM less
	// frequent on large tables, where scanning every index is expensive.
	vacuumRows  = 20_000
	vacuumShare = 0.05
	// After a VACUUM, the replica waits vacuumPace times as long as the VACUUM took before it
	// vacuums the same table again.
	vacuumPace retry.Pace = 8
	// vacuumMaxBackoff caps the exponential backoff after a VACUUM that removed few rows. The
	// backoff applies only if the database role cannot see other sessions, and so cannot tell when
	// the long-running transaction that hinders VACUUM ends.
	vacuumMaxBackoff = 5 * time.Minute
	// The store logs a warning if a transaction older than oldSnapshotAge keeps VACUUM from
	// removing rows. It does so at most once per vacuumWarnInterval.
	oldSnapshotAge     = 30 * time.Second
	vacuumWarnInterval = time.Minute
	// vacuumTimeout is how long a VACUUM may run before the store cancels it.
	vacuumTimeout = 2 * time.Minute
)

// vacuumedTables returns the tables that accumulate obsolete row versions fastest.
func vacuumedTables() []string {
	return []string{"message", "ordering_key", "claim_call", "incoming", "marked"}
}

// vacuumer holds the vacuum loop's state, by table.
type vacuumer struct {
	horizon     map[string]int64     // oldest transaction id in any snapshot at the last VACUUM
	notBefore   map[string]time.Time // earliest time of the next VACUUM
	ineffective map[string]int       // consecutive vacuums that removed few rows

	// The next three fields prevent repeated log messages.
	denied  bool      // the database role is not allowed to vacuum the tables
	failing bool      // the last VACUUM failed
	warned  time.Time // time of the last warning about an old transaction

	// warnAge is the age at which a transaction that hinders VACUUM causes a warning. Tests
	// override it.
	warnAge time.Duration
}

func newVacuumer() *vacuumer {
	return &vacuumer{warnAge: oldSnapshotAge, horizon: map[string]int64{}, notBefore: map[string]time.Time{}, ineffective: map[string]int{}}
}

// vacuums guards the vacuum statistics.
type vacuums struct {
	mu    sync.Mutex
	stats storage.VacuumStats
}

func (v *vacuums) add(change func(s *storage.VacuumStats)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change(&v.stats)
}

// Vacuums implements storage.Vacuumer.
func (s *Store) Vacuums() storage.VacuumStats {
	s.vacuums.mu.Lock()
	defer s.vacuums.mu.Unlock()
	return s.vacuums.stats
}

// startVacuum starts the vacuum loop on its first call. Close stops the loop.
func (s *Store) startVacuum() {
	s.vacuumOnce.Do(func() {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		s.stopVacuum = func() {
			cancel()
			<-done
		}

		go func() {
			defer close(done)
			v := newVacuumer()
			tick := time.NewTicker(vacuumInterval)
			defer tick.Stop()

			for acquired := int64(-vacuumCalls); ; {
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
				if s.pool.Stat().AcquireCount() < acquired+vacuumCalls {
					continue
				}

				_, err := s.vacuum(ctx, v, vacuumRows)
				acquired = s.pool.Stat().AcquireCount()
				if ctx.Err() != nil {
					return
				}
				if err != nil && !v.failing {
					s.log.WarnContext(ctx, "vacuum failed; retrying", "error", err)
				}
				v.failing = err != nil
			}
		}()
	})
}

type vacuumArgs struct{ Tables []string }

// tableStats holds the statistics that decide whether a table needs VACUUM.
type tableStats struct {
	Name                string
	Dead, Live, Horizon int64
	// SnapshotAge is the age in seconds of the oldest transaction whose snapshot keeps VACUUM from
	// removing rows. It is 0 if there is none and negative if unknown.
	SnapshotAge float64
	// SeesAllSessions is set if the database role can see the transactions of all sessions.
	SeesAllSessions bool
	// StatsAreCurrent is set if the statistics reflect a VACUUM immediately (PostgreSQL 15 and later).
	StatsAreCurrent bool
}

func (s *Store) vacuumDue(ctx context.Context, names []string) (tables []tableStats, err error) {
	err = s.read(ctx, "vacuum: read statistics", s.sql.VacuumDue.all(vacuumArgs{Tables: names}, &tables))
	return tables, err
}

// vacuum runs VACUUM on the tables that need it and returns their names. The rows argument is the
// minimum number of obsolete row versions at which a table is vacuumed.
func (s *Store) vacuum(ctx context.Context, v *vacuumer, rows int64) (done []string, err error) {
	tables, err := s.vacuumDue(ctx, vacuumedTables())
	if err != nil {
		return nil, err
	}

	s.vacuums.add(func(st *storage.VacuumStats) {
		st.Tables = len(tables)
		st.Dead = 0
		st.OldestSnapshot = 0
		for _, t := range tables {
			st.Dead += t.Dead
			st.OldestSnapshot = max(st.OldestSnapshot, seconds(t.SnapshotAge))
		}
	})

	if len(tables) == 0 && !v.denied {
		s.log.InfoContext(ctx, "the role cannot vacuum the queuebox tables; relying on autovacuum; see docs/reference/postgres.md")
	}
	v.denied = len(tables) == 0

	now := time.Now //nolint:forbidigo // Only schedules local work; never compared with database time.
	for _, t := range tables {
		fewDead := t.Dead < rows || float64(t.Dead) < vacuumShare*float64(t.Live)
		if fewDead || now().Before(v.notBefore[t.Name]) {
			continue
		}
		if last, ok := v.horizon[t.Name]; ok && t.Horizon <= last {
			s.warnOfSnapshot(ctx, v, t, now())
			continue // the oldest snapshot is unchanged, so VACUUM would remove nothing
		}

		start := now()
		err := s.vacuumTable(ctx, t.Name)
		took := now().Sub(start)
		v.horizon[t.Name] = t.Horizon
		v.notBefore[t.Name] = now().Add(vacuumPace.After(took))
		if err != nil {
			if ctx.Err() == nil {
				s.vacuums.add(func(st *storage.VacuumStats) {
					st.Duration += took
					if took >= vacuumTimeout || errors.Is(err, context.DeadlineExceeded) {
						st.TimedOut++
					} else {
						st.Failed++
					}
				})
			}
			return done, err
		}

		left, err := s.vacuumDue(ctx, []string{t.Name})
		if err != nil {
			return done, err
		}
		ineffective := t.StatsAreCurrent && len(left) == 1 && left[0].Dead > t.Dead/2
		s.vacuums.add(func(st *storage.VacuumStats) {
			st.Duration += took
			if ineffective {
				st.Ineffective++
			} else {
				st.Done++
				st.Last = now()
			}
		})

		s.updateBackoff(ctx, v, t, ineffective, now())
		done = append(done, t.Name)
		s.log.DebugContext(ctx, "vacuumed", "table", string(s.schema)+"."+t.Name, "dead", t.Dead, "live", t.Live, "took", took, "ineffective", ineffective)
	}
	return done, nil
}

// updateBackoff records whether a table's last VACUUM was ineffective, that is, removed few rows.
// After an ineffective VACUUM, updateBackoff may log a warning and, if the database role cannot see
// other sessions, delays the table's next VACUUM with exponential backoff.
func (s *Store) updateBackoff(ctx context.Context, v *vacuumer, t tableStats, ineffective bool, now time.Time) {
	if !ineffective {
		v.ineffective[t.Name] = 0
		return
	}

	v.ineffective[t.Name]++
	s.warnOfSnapshot(ctx, v, t, now)
	if !t.SeesAllSessions {
		// This database role cannot see when the transaction that hinders VACUUM ends, so back off
		// exponentially. With a role that sees all sessions, the store waits for that transaction
		// instead.
		rest := min(vacuumInterval<<min(v.ineffective[t.Name], 10), vacuumMaxBackoff)
		if at := now.Add(rest); v.notBefore[t.Name].Before(at) {
			v.notBefore[t.Name] = at
		}
	}
}

// warnOfSnapshot logs a rate-limited warning that another transaction's snapshot keeps VACUUM from
// removing obsolete row versions. It logs nothing if that transaction is known to be recent.
func (s *Store) warnOfSnapshot(ctx context.Context, v *vacuumer, t tableStats, now time.Time) {
	ageIsKnown := t.SeesAllSessions && t.SnapshotAge >= 0
	recent := ageIsKnown && (t.SnapshotAge == 0 || seconds(t.SnapshotAge) < v.warnAge)
	justWarned := !v.warned.IsZero() && now.Sub(v.warned) < vacuumWarnInterval
	if recent || justWarned {
		return
	}

	v.warned = now
	attributes := []any{"table", string(s.schema) + "." + t.Name, "dead", t.Dead, "sees_all_sessions", t.SeesAllSessions}
	if t.SnapshotAge > 0 {
		attributes = append(attributes, "oldest_transaction", seconds(t.SnapshotAge).Round(time.Second))
	}
	s.log.WarnContext(ctx, "vacuum is ineffective because a session, prepared transaction or replication slot holds an old snapshot; "+
		"see \"Old snapshots\" in docs/reference/postgres.md", attributes...)
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// vacuumTable runs VACUUM outside a transaction. SKIP_LOCKED skips the table if another replica or
// autovacuum is already vacuuming it. Truncation is disabled because it needs an exclusive lock.
// Parallel workers need more shared memory than a container has by default.
func (s *Store) vacuumTable(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, vacuumTimeout)
	defer cancel()
	conn, err := s.acquire(ctx)
	if err != nil {
		return classify("vacuum", err, false)
	}
	defer conn.Release()
	_, err = conn.Exec(ctx, "VACUUM (SKIP_LOCKED, TRUNCATE FALSE, PARALLEL 0) "+pgx.Identifier{string(s.schema), name}.Sanitize(), pgx.QueryExecModeExec)
	return classify("vacuum", err, true)
}
