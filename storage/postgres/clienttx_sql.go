package postgres

import (
	"maps"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// clientStatements holds the SQL for client transactions (E12). Applications run some of these
// statements in their own transactions. QueueBox runs the others to process the rows that those
// transactions commit.
type clientStatements struct {
	ingestScan, ingestUnkeyed, ingestLock, ingestKeyed, ingestReject, markScan, markLock, finish string
	enqueue, complete, retry, deadLetter, outcome, notify, take, lock, unlock                    string
}

// fields adds a pointer to each statement field to the given map, under the name of its SQL file,
// and returns the map.
func (o *clientStatements) fields(all map[string]*string) map[string]*string {
	maps.Copy(all, map[string]*string{
		"ingest_scan": &o.ingestScan, "ingest_unkeyed": &o.ingestUnkeyed, "ingest_lock": &o.ingestLock, "ingest_keyed": &o.ingestKeyed, "ingest_reject": &o.ingestReject,
		"mark_scan": &o.markScan, "mark_lock": &o.markLock, "finish": &o.finish,
		"client/enqueue": &o.enqueue, "client/complete": &o.complete, "client/retry": &o.retry, "client/dead_letter": &o.deadLetter,
		"client/outcome": &o.outcome, "client/notify": &o.notify, "client/take": &o.take, "client/lock": &o.lock, "client/unlock": &o.unlock,
	})
	return all
}

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(p storage.TransactionSQLParams) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "bytea", Millis: "bigint", Time: "timestamptz"}
	byName := s.sql.client.fields(map[string]*string{})
	return sqlfile.ClientStatements(p, types, func(name string) string { return *byName[name] })
}
