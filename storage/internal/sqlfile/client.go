package sqlfile

import (
	"encoding/binary"
	"encoding/hex"
	"strings"
	"unicode/utf16"

	"github.com/queuebox/queuebox/storage"
)

// EpochMillis is the value of ClientTypes.Time for engines that take times as integers.
const EpochMillis = "integer, milliseconds since the epoch"

// ClientTypes holds a database engine's names for the types of byte strings, durations and times.
// [ClientStatements] uses these names in its descriptions of statement parameters.
type ClientTypes struct{ Bytes, Millis, Time string }

// ClientStatements implements [storage.ClientTx.TransactionSQL]. The source function returns the
// SQL for a statement name such as "client/enqueue", or "" if the engine has no such statement.
func ClientStatements(queue string, t ClientTypes, source func(name string) string) (storage.TransactionSQL, error) {
	// The SQL files contain an example name so that they are valid on their own. The queue's name is
	// written in hexadecimal, so it needs no escaping and cannot be mistaken for a placeholder.
	name := hex.EncodeToString([]byte(queue))
	var wide []byte // UTF-16, for SQL Server
	for _, unit := range utf16.Encode([]rune(queue)) {
		wide = binary.LittleEndian.AppendUint16(wide, unit)
	}
	values := strings.NewReplacer(
		"'71' /* queue */", "'"+name+"'", "0x71 /* queue */", "0x"+name, "0x7100 /* queue */", "0x"+hex.EncodeToString(wide),
	)

	out := storage.TransactionSQL{Version: storage.TransactionContract}
	add := func(name string, parameters ...string) {
		if text := source("client/" + name); text != "" {
			out.Statements = append(out.Statements, storage.TransactionStatement{Name: name, SQL: values.Replace(text), Parameters: parameters})
		}
	}

	const id, token = "message_id text", "claim_token text"
	add(storage.TransactionEnqueue, "payload "+t.Bytes, "content_type text", "attributes text, a JSON object of strings",
		"idempotency_key text", "ordering_key text", "priority integer", "delay_ms "+t.Millis, "available_time "+t.Time,
		"max_attempts integer", "expire_time "+t.Time)
	add(storage.TransactionComplete, id, token, "result "+t.Bytes)
	add(storage.TransactionRetry, id, token, "delay_ms "+t.Millis+", null uses the queue's retry policy", "error text")
	add(storage.TransactionDeadLetter, id, token, "reason_code text", "error text")
	add(storage.TransactionOutcome, id, token)
	add(storage.TransactionNotify)
	add(storage.TransactionTake, "worker_id text", "lease_ms "+t.Millis)
	add(storage.TransactionLock, "key "+t.Bytes)
	add(storage.TransactionUnlock, "key "+t.Bytes)
	return out, nil
}
