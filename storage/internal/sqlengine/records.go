package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRecordPut      statement = "record_put"
	qRecordInsert   statement = "record_insert"
	qRecordUpdate   statement = "record_update"
	qRecordDelete   statement = "record_delete"
	qRecordGet      statement = "record_get"
	qRecordList     statement = "record_list"
	qRecordCount    statement = "record_count"
	qRecordVersions statement = "record_versions"
)

// PutRecord implements storage.Records.
func (s *Store) PutRecord(ctx context.Context, p storage.PutRecordParams) error {
	v := s.engine.Values
	kind := arg("kind", v.Name(p.Kind))
	name := arg("name", v.Name(p.Name))
	expected := arg("expected", p.IfVersion)
	q := qRecordPut
	params := args(kind, name, arg("version", core.NewRecordVersion()), arg("body", v.Bytes(p.Body)))
	switch {
	case len(p.Body) == 0:
		q = qRecordDelete
		params = args(kind, name, expected)
	case p.IfVersion == 0:
		q = qRecordInsert
	case p.IfVersion > 0:
		q = qRecordUpdate
		params = append(params, expected)
	}

	return s.write(ctx, "put record", func(c *session) (txAction, error) {
		n, err := c.exec(ctx, q, params...)
		unmatched := err == nil && n == 0
		duplicate := err != nil && s.runner.Duplicate(err)
		if p.IfVersion != storage.AnyVersion && (unmatched || duplicate) {
			err = storage.ErrVersionMismatch
		}
		return commit, err
	})
}

// GetRecords implements storage.Records.
func (s *Store) GetRecords(ctx context.Context, kind string, names []string) (all []storage.Record, err error) {
	rows := core.Map(names, func(name string) []any { return []any{s.engine.Values.NameText(name)} })
	err = s.read(ctx, "get records", func(c *session) (err error) {
		all, err = c.records(ctx, qRecordGet, args(arg("kind", s.engine.Values.Name(kind)), c.list(rows)))
		return err
	})
	return all, err
}

// ListRecords implements storage.Records.
func (s *Store) ListRecords(ctx context.Context, r storage.RecordRange, limit int) (all []storage.Record, err error) {
	err = s.read(ctx, "list records", func(c *session) (err error) {
		all, err = c.records(ctx, qRecordList, append(s.recordRange(r), arg("limit", limit)))
		return err
	})
	return all, err
}

func (s *Store) recordRange(r storage.RecordRange) []Arg {
	v := s.engine.Values
	return args(arg("kind", v.Name(r.Kind)), arg("after", v.Name(r.After)), arg("before", v.Name(r.End())))
}

func (c *session) records(ctx context.Context, q statement, params []Arg) (all []storage.Record, err error) {
	err = c.each(ctx, q, params, func(row Row) error {
		var (
			r   storage.Record
			now time.Time
		)
		err := row.Scan(&r.Name, &r.Version, &r.WriteTime, &r.Body, &now)
		r.WriteTime = r.WriteTime.UTC()
		r.Age = now.Sub(r.WriteTime)
		all = append(all, r)
		return err
	})
	return all, err
}

// CountRecords implements storage.Records.
func (s *Store) CountRecords(ctx context.Context, r storage.RecordRange) (n int64, err error) {
	err = s.read(ctx, "count records", func(c *session) error { return c.one(ctx, qRecordCount, s.recordRange(r), &n) })
	return n, err
}

// RecordVersions implements storage.Records.
func (s *Store) RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error) {
	if since.IsZero() {
		since = time.Unix(0, 0) // the zero time would be bound as NULL
	}

	versions := map[string]int64{}
	v := s.engine.Values
	return versions, s.read(ctx, "read record versions", func(c *session) error {
		clear(versions)
		return c.each(ctx, qRecordVersions, args(arg("kind", v.Name(kind)), arg("since", v.Time(since))), func(row Row) error {
			var (
				name    string
				version int64
			)
			err := row.Scan(&name, &version)
			versions[name] = version
			return err
		})
	})
}
