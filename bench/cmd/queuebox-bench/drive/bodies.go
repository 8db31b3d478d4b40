package drive

import (
	"crypto/rand"
	"encoding/base64"
	"sync/atomic"
)

// Bodies describes the payload contents. Benchmark reports include this description.
const Bodies = "random text"

// bodies is a pool of payloads generated before measurement starts. The payloads are random so that
// PostgreSQL cannot compress them. They are text because some queues accept only JSON.
type bodies struct {
	texts  []string
	raw    [][]byte // texts as byte slices
	number atomic.Int64
}

// bodyStore is the number of pregenerated payloads. PostgreSQL compresses each value separately,
// so reusing payloads does not make them compressible.
const bodyStore = 256

// newBodies generates a pool of random payloads of size bytes each. If wrap is not nil, the pool
// stores wrap(payload) in place of each payload.
func newBodies(size int, wrap func(string) string) *bodies {
	b := &bodies{texts: make([]string, bodyStore), raw: make([][]byte, bodyStore)}
	for i := range b.texts {
		b.texts[i] = randomText(size)
		if wrap != nil {
			b.texts[i] = wrap(b.texts[i])
		}
		b.raw[i] = []byte(b.texts[i])
	}
	return b
}

// text and bytes return the next payload. The caller must not modify it.
func (b *bodies) text() string  { return b.texts[b.number.Add(1)%bodyStore] }
func (b *bodies) bytes() []byte { return b.raw[b.number.Add(1)%bodyStore] }

// randomText returns size random base64 characters.
func randomText(size int) string {
	raw := make([]byte, size)
	_, _ = rand.Read(raw) // never fails
	return base64.RawURLEncoding.EncodeToString(raw)[:size]
}
