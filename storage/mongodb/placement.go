package mongodb

import (
	"crypto/md5" //nolint:gosec // MongoDB's hashed indexes use it.
	"encoding/binary"
	"math"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// idCandidates is the number of random ids from which newQueueID chooses. A given boundary between
// chunks separates about one queue in this many from its incoming messages.
const idCandidates = 1 << 14

// newQueueID returns a random id that places a queue on the shard of its incoming messages.
//
// The shard key of an incoming message is the queue's name, so that an application needs no id, and
// a message stays in order if its queue is created or replaced before the commit. The shard key of
// the queue's other documents is the id. Its hash is chosen just below the name's, which almost
// always puts both in one chunk. If it does not, the queue works, but needs both shards.
func newQueueID(name string) (id int64) {
	target := hashName(name)
	nearest := uint64(math.MaxUint64)
	for range idCandidates {
		candidate := core.NewQueueID()
		if distance := target - hashID(candidate); distance <= nearest {
			id, nearest = candidate, distance
		}
	}
	return id
}

// hashID and hashName compute MongoDB's $toHashedIndexKey. Its input is a 4-byte seed of zero, a
// 4-byte number for the value's type, and the value in BSON.
func hashID(id int64) uint64 {
	input := [16]byte{4: 10}
	binary.LittleEndian.PutUint64(input[8:], uint64(id))
	return hash(input[:])
}

func hashName(name string) uint64 {
	input := binary.LittleEndian.AppendUint32([]byte{4: 15, 7: 0}, uint32(len(name)+1))
	return hash(append(append(input, name...), 0))
}

func hash(input []byte) uint64 {
	sum := md5.Sum(input) //nolint:gosec // It protects nothing.
	return binary.LittleEndian.Uint64(sum[:])
}
