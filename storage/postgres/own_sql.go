package postgres

import (
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage"
)

// What the texts of the own transaction say in place of the values of a queue, so that a
// file can be pasted as it is.
const (
	ownQueueID    = "0 /* queue_id */"
	ownQueueName  = "3277 /* queue_name */"
	ownMaxPayload = "1048576 /* max_payload_bytes */"
	// ownLater is what attempts can add to a message in an answer of Claim, beside the name
	// of its queue: see the wire bytes of an Enqueue.
	ownLater = 2000 + 2*255 + 512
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
	if p.QueueID <= 0 || p.MaxPayloadBytes < 1 {
		return storage.TransactionSQL{}, fmt.Errorf("postgres: transaction sql: queue id %d and payload limit %d must be positive", p.QueueID, p.MaxPayloadBytes)
	}
	of := strings.NewReplacer(
		ownQueueID, strconv.Itoa(int(p.QueueID)),
		ownQueueName, strconv.Itoa(ownLater+len(p.QueueName)),
		ownMaxPayload, strconv.FormatInt(p.MaxPayloadBytes, 10),
	)
	out := storage.TransactionSQL{Version: storage.TransactionContract}
	for _, st := range []storage.TransactionStatement{
		{Name: storage.TransactionEnqueue, SQL: s.sql.own.enqueue, Parameters: []string{
			"payload bytea", "content_type text", "attributes text, a JSON object of strings", "idempotency_key text",
			"ordering_key text", "priority integer", "delay_ms bigint", "available_time timestamptz", "max_attempts integer",
			"expire_time timestamptz",
		}},
		{
			Name: storage.TransactionComplete, SQL: s.sql.own.complete,
			Parameters: []string{"message_id text", "claim_token text", "result bytea"},
		},
		{
			Name: storage.TransactionRetry, SQL: s.sql.own.retry,
			Parameters: []string{"message_id text", "claim_token text", "delay_ms bigint, null uses the queue's retry policy", "error text"},
		},
		{
			Name: storage.TransactionDeadLetter, SQL: s.sql.own.deadLetter,
			Parameters: []string{"message_id text", "claim_token text", "reason_code text", "error text"},
		},
		{
			Name: storage.TransactionOutcome, SQL: s.sql.own.outcome,
			Parameters: []string{"message_id text", "claim_token text"},
		},
		{Name: storage.TransactionNotify, SQL: s.sql.own.notify},
	} {
		st.SQL = of.Replace(st.SQL)
		out.Statements = append(out.Statements, st)
	}
	return out, nil
}
