package mongodb

import (
	"cmp"
	"context"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// record is a storage.Record. Its kind, with the prefix kindRecord, is both the kind in its ID and
// its task, so that indexTask sorts the records of a kind by write time.
type record struct {
	ID      id[string] `bson:"_id"`
	Queue   int64      `bson:"queue"`
	Task    string     `bson:"task"`
	At      time.Time  `bson:"at"`
	Version int64      `bson:"version"`
	// Body is stored as "payload", which a query omits unless it asks for it.
	Body []byte `bson:"payload"`
}

func recordID(kind, name string) id[string] { return id[string]{catalogID, kindRecord + kind, name} }

// PutRecord implements storage.Records.
func (s *Store) PutRecord(ctx context.Context, p storage.PutRecordParams) error {
	matched, err := s.putRecord(ctx, p)
	if err == nil && !matched && p.IfVersion != storage.AnyVersion {
		return storage.ErrVersionMismatch
	}
	return classify("put record", err)
}

func (s *Store) putRecord(ctx context.Context, p storage.PutRecordParams) (matched bool, err error) {
	r := record{ID: recordID(p.Kind, p.Name), Queue: catalogID, Task: kindRecord + p.Kind, Version: core.NewRecordVersion(), Body: p.Body}
	filter := doc("queue", catalogID, "_id", r.ID)
	if p.IfVersion != storage.AnyVersion {
		filter = append(filter, doc("version", p.IfVersion)...)
	}
	if len(p.Body) == 0 {
		res, err := s.collection.DeleteOne(ctx, filter)
		return err == nil && res.DeletedCount > 0, err
	}
	// Check that the schema exists. If the database has been dropped, the upsert below would
	// recreate the collection without sharding, and a later migration could not shard it.
	if n, err := s.count(ctx, query{index: indexID, filter: byIDs(catalogID, queueID(catalogID))}); n == 0 {
		return false, cmp.Or(err, storage.ErrNoSchema)
	}
	if r.At, err = s.Now(ctx); err != nil {
		return false, err
	}
	for retried := false; ; retried = true {
		res, err := s.collection.ReplaceOne(ctx, filter, &r, options.Replace().SetUpsert(p.IfVersion <= 0))
		switch duplicate := hasCode(err, codeDuplicateKey); {
		case duplicate && p.IfVersion == 0:
			return false, nil
		case !duplicate || retried: // another replica may insert the same record first
			return err == nil && res.MatchedCount+res.UpsertedCount > 0, err
		}
	}
}

// GetRecords implements storage.Records.
func (s *Store) GetRecords(ctx context.Context, kind string, names []string) ([]storage.Record, error) {
	if len(names) == 0 {
		return nil, nil
	}
	ids := core.Map(names, func(name string) id[string] { return recordID(kind, name) })
	return s.records(ctx, query{index: indexID, filter: byIDs(catalogID, ids...), limit: len(ids), payload: true})
}

// ListRecords implements storage.Records.
func (s *Store) ListRecords(ctx context.Context, r storage.RecordRange, limit int) ([]storage.Record, error) {
	q := recordRange(r)
	q.sort = doc("_id", 1)
	q.limit = limit
	q.payload = true
	return s.records(ctx, q)
}

func recordRange(r storage.RecordRange) query {
	return query{index: indexID, filter: doc("queue", catalogID, "_id", doc("$gt", recordID(r.Kind, r.After), "$lt", recordID(r.Kind, r.End())))}
}

func (s *Store) records(ctx context.Context, q query) ([]storage.Record, error) {
	found, err := find[record](ctx, s, q)
	if err != nil || len(found) == 0 {
		return nil, classify("read records", err)
	}
	now, err := s.Now(ctx)
	return core.Map(found, func(r *record) storage.Record {
		return storage.Record{Name: r.ID.Key, Version: r.Version, WriteTime: r.At.UTC(), Age: now.Sub(r.At), Body: r.Body}
	}), err
}

// CountRecords implements storage.Records.
func (s *Store) CountRecords(ctx context.Context, r storage.RecordRange) (int64, error) {
	n, err := s.count(ctx, recordRange(r))
	return n, classify("count records", err)
}

// RecordVersions implements storage.Records.
func (s *Store) RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error) {
	versions := map[string]int64{}
	err := each(ctx, s, tasks(kindRecord+kind, 0, "queue", catalogID, "at", doc("$gte", since)), func(r *record) bool {
		versions[r.ID.Key] = r.Version
		return true
	})
	return versions, classify("read record versions", err)
}
