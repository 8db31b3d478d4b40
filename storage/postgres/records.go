package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type recordPutArgs struct {
	Kind, Name string
	Version    int64
	Body       []byte
	IfVersion  int64
}

type recordDeleteArgs struct {
	Kind, Name string
	IfVersion  int64
}

// PutRecord implements storage.Records.
func (s *Store) PutRecord(ctx context.Context, p storage.PutRecordParams) error {
	var (
		st      step
		matched bool
	)
	put := recordPutArgs{Kind: p.Kind, Name: p.Name, Version: core.NewRecordVersion(), Body: p.Body, IfVersion: p.IfVersion}
	switch {
	case len(p.Body) == 0:
		st = s.sql.RecordDelete.optional(recordDeleteArgs{Kind: p.Kind, Name: p.Name, IfVersion: p.IfVersion}, &none{}, &matched)
	case p.IfVersion > 0:
		st = s.sql.RecordUpdate.optional(put, &none{}, &matched)
	default:
		st = s.sql.RecordPut.optional(put, &none{}, &matched)
	}

	if err := s.write(ctx, "put record", st); err != nil {
		return err
	}
	if matched || p.IfVersion == storage.AnyVersion {
		return nil
	}
	return storage.ErrVersionMismatch
}

type recordGetArgs struct {
	Kind  string
	Names []string
}

// GetRecords implements storage.Records.
func (s *Store) GetRecords(ctx context.Context, kind string, names []string) ([]storage.Record, error) {
	var rows []recordRow
	err := s.read(ctx, "read records", s.sql.RecordGet.all(recordGetArgs{Kind: kind, Names: names}, &rows))
	return recordsOf(rows), err
}

type recordRangeArgs struct{ Kind, After, Before string }

func newRecordRangeArgs(r storage.RecordRange) recordRangeArgs {
	return recordRangeArgs{Kind: r.Kind, After: r.After, Before: r.End()}
}

type recordListArgs struct {
	recordRangeArgs
	Limit int64
}

// ListRecords implements storage.Records.
func (s *Store) ListRecords(ctx context.Context, r storage.RecordRange, limit int) ([]storage.Record, error) {
	var rows []recordRow
	args := recordListArgs{recordRangeArgs: newRecordRangeArgs(r), Limit: int64(limit)}
	err := s.read(ctx, "read records", s.sql.RecordList.all(args, &rows))
	return recordsOf(rows), err
}

type recordRow struct {
	Name           string
	Version        int64
	Body           []byte
	WriteTime, Now time.Time
}

func recordsOf(rows []recordRow) []storage.Record {
	if len(rows) == 0 {
		return nil
	}
	return core.Map(rows, func(r recordRow) storage.Record {
		return storage.Record{Name: r.Name, Version: r.Version, Body: r.Body, WriteTime: r.WriteTime, Age: r.Now.Sub(r.WriteTime)}
	})
}

// CountRecords implements storage.Records.
func (s *Store) CountRecords(ctx context.Context, r storage.RecordRange) (n int64, err error) {
	err = s.read(ctx, "count records", s.sql.RecordCount.one(newRecordRangeArgs(r), &n))
	return n, err
}

type recordVersionsArgs struct {
	Kind  string
	Since time.Time
}

type recordVersionRow struct {
	Name    string
	Version int64
}

// RecordVersions implements storage.Records.
func (s *Store) RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error) {
	var rows []recordVersionRow
	err := s.read(ctx, "read record versions", s.sql.RecordVersions.all(recordVersionsArgs{Kind: kind, Since: since}, &rows))
	versions := make(map[string]int64, len(rows))
	for _, row := range rows {
		versions[row.Name] = row.Version
	}
	return versions, err
}
