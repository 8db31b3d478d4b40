package storage

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// ContentHash hashes a message's payload, content type, attributes, priority, attempt limit
// and the keys that it has not inherited. If two enqueues share an idempotency key, equal hashes indicate a retry and
// different hashes indicate a conflict. The same comparison applies to messages enqueued in a
// client transaction. Variable-length fields are length-prefixed so that the encoding is
// unambiguous.
func ContentHash(m *NewMessage) [sha256.Size]byte {
	h := sha256.New()
	var n [8]byte
	number := func(v int64) {
		binary.BigEndian.PutUint64(n[:], uint64(v))
		h.Write(n[:])
	}
	text := func(s string) {
		number(int64(len(s)))
		h.Write([]byte(s))
	}

	number(1) // version of this encoding
	number(int64(len(m.Payload)))
	h.Write(m.Payload)
	text(m.ContentType)

	number(int64(len(m.Attributes)))
	keys := make([]string, 0, len(m.Attributes))
	for k := range m.Attributes {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for _, k := range keys {
		text(k)
		text(m.Attributes[k])
	}

	group := m.GroupKey
	if m.GroupInherited {
		group = ""
	}
	batch := m.Batch
	if m.BatchInherited {
		batch = BatchRef{}
	}

	text(m.OrderingKey)
	text(group)
	text(batch.Queue)
	text(batch.Key)
	text(m.AfterBatch)
	number(int64(m.Priority))
	number(int64(m.MaxAttempts))

	var sum [sha256.Size]byte
	h.Sum(sum[:0])
	return sum
}
