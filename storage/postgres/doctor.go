package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// Diagnose examines the database without changing it. It also accepts a database that Open would
// refuse. It returns an error only if c is invalid.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	s, err := newStore(ctx, c)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.Close() }()

	d := &doctor.Database{
		Query: s.query, Schema: s.expected, FinishFilter: "AND finish_time > '-infinity'", IncomingSeq: "seq",
		UnixTime: "extract(epoch FROM now())::bigint", Age: "extract(epoch FROM now() - %s)", Seconds: "(%s_us / 1000000)",
	}

	var faults doctor.Startup
	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			faults, err = s.startupFaults(ctx)
			return nil, err
		}},
		faults.Check(doctor.Version),
		faults.Check(doctor.Settings),
		faults.Check(doctor.Durability),
		d.SQL("replication", checkSQL("replication")),
		{Name: "commit", Run: s.checkCommit},
		d.SQL("writability", checkSQL("writability")),
		{Name: "schema", Run: d.CheckSchema},
		d.SQL("grants", checkSQL("grants")),
		{Name: "counters", Run: d.CheckCounters},
		{Name: "clock", Run: d.CheckClock},
		{Name: "pooler", Run: s.checkPooler},
		d.Headroom(checkSQL("headroom"), c.MaxConns),
		d.SQL("snapshots", checkSQL("snapshots")),
		{Name: "maintenance", Run: d.CheckMaintenance},
		d.SQL("autovacuum", checkSQL("autovacuum")),
	}), nil
}

// checkCommit commits a transaction that changes nothing but waits for the synchronous standby.
func (s *Store) checkCommit(ctx context.Context) ([]storage.Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if err := s.read(ctx, "check", s.sql.AwaitStandby.exec(none{})); err != nil && ctx.Err() != nil {
		return []storage.Finding{doctor.Fault("a commit was not confirmed within 5 seconds", "check the standbys in synchronous_standby_names")}, nil
	}
	return nil, nil
}

// startupFaults checks the database's version, encoding, durability (D9) and use of Citus.
func (s *Store) startupFaults(ctx context.Context) (faults doctor.Startup, err error) {
	rows, err := s.query(ctx, checkSQL("startup"))
	if err != nil {
		return nil, err
	}
	for _, r := range rows {
		faults.Add(r[0], r[1], r[2], r[3])
	}

	err = s.checkCitus(ctx, &faults)
	return faults, err
}

// query implements core.Query. It substitutes the store's schema name into text.
func (s *Store) query(ctx context.Context, text string) (rows [][]string, err error) {
	err = s.read(ctx, "check", step{sql: s.schema.Rewrite(text), scan: scanText(&rows)})
	return rows, err
}

// scanText returns a scanner that stores the result as text. NULL becomes the empty string.
func scanText(rows *[][]string) func(pgx.Rows) error {
	return scanEach(func() { *rows = nil }, func(r pgx.Rows) error {
		values, err := r.Values()
		row := make([]string, len(values))
		for i, v := range values {
			if v != nil {
				row[i] = fmt.Sprint(v)
			}
		}
		*rows = append(*rows, row)
		return err
	})
}
