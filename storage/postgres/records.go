package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// PutRecord implements storage.Records.
func (s *Store) PutRecord(ctx context.Context, p storage.PutRecordParams) error {
	st := step{sql: s.sql["record_put"], args: []any{p.Kind, p.Name, core.NewRecordVersion(), p.Body, p.IfVersion}}
	if len(p.Body) == 0 {
		st = step{sql: s.sql["record_delete"], args: []any{p.Kind, p.Name, p.IfVersion}}
	} else if p.IfVersion > 0 {
		st.sql = s.sql["record_update"]
	}
	var matched bool
	st.scan = scanEach(func() { matched = false }, func(pgx.Rows) error {
		matched = true
		return nil
	})
	if err := s.write(ctx, "put record", st); err != nil || matched || p.IfVersion == storage.AnyVersion {
		return err
	}
	return storage.ErrVersionMismatch
}

// GetRecords implements storage.Records.
func (s *Store) GetRecords(ctx context.Context, kind string, names []string) ([]storage.Record, error) {
	return s.records(ctx, s.sql["record_get"], kind, names)
}

// ListRecords implements storage.Records.
func (s *Store) ListRecords(ctx context.Context, r storage.RecordRange, limit int) ([]storage.Record, error) {
	return s.records(ctx, s.sql["record_list"], r.Kind, r.After, r.End(), int64(limit))
}

func (s *Store) records(ctx context.Context, sql string, args ...any) (all []storage.Record, err error) {
	err = s.read(ctx, "read records", step{sql: sql, args: args, scan: scanEach(func() { all = nil }, func(rows pgx.Rows) error {
		var (
			r   storage.Record
			now time.Time
		)
		err := rows.Scan(&r.Name, &r.Version, &r.WriteTime, &r.Body, &now)
		r.WriteTime, r.Age = r.WriteTime.UTC(), now.Sub(r.WriteTime)
		all = append(all, r)
		return err
	})})
	return all, err
}

// CountRecords implements storage.Records.
func (s *Store) CountRecords(ctx context.Context, r storage.RecordRange) (n int64, err error) {
	err = s.read(ctx, "count records", step{
		sql: s.sql["record_count"], args: []any{r.Kind, r.After, r.End()},
		scan: scanEach(nil, func(rows pgx.Rows) error { return rows.Scan(&n) }),
	})
	return n, err
}

// RecordVersions implements storage.Records.
func (s *Store) RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error) {
	versions := map[string]int64{}
	return versions, s.read(ctx, "read record versions", step{
		sql: s.sql["record_versions"], args: []any{kind, since},
		scan: scanEach(func() { clear(versions) }, func(rows pgx.Rows) error {
			var (
				name    string
				version int64
			)
			err := rows.Scan(&name, &version)
			versions[name] = version
			return err
		}),
	})
}
