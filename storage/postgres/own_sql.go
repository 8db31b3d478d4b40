package postgres

import (
	"maps"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// ownStatements are those of the own transaction: what a server runs for it, and what others
// run in theirs.
type ownStatements struct {
	incoming, place, take, insert, refuse, marked, markedTake, finish string
	enqueue, complete, retry, deadLetter, outcome, notify             string
}

// fields adds the statements to those of the hot path, by the names of their files.
func (o *ownStatements) fields(all map[string]*string) map[string]*string {
	maps.Copy(all, map[string]*string{
		"ingest_scan": &o.incoming, "ingest_unkeyed": &o.place, "ingest_lock": &o.take, "ingest_keyed": &o.insert, "ingest_reject": &o.refuse,
		"mark_scan": &o.marked, "mark_lock": &o.markedTake, "finish": &o.finish,
		"client/enqueue": &o.enqueue, "client/complete": &o.complete, "client/retry": &o.retry, "client/dead_letter": &o.deadLetter,
		"client/outcome": &o.outcome, "client/notify": &o.notify,
	})
	return all
}

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(p storage.TransactionSQLParams) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "bytea", Millis: "bigint", Time: "timestamptz"}
	byName := s.sql.own.fields(map[string]*string{})
	return sqlfile.ClientStatements(p, types, func(name string) string { return *byName[name] })
}
