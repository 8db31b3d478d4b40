package core

import (
	"math/rand/v2"

	"github.com/queuebox/queuebox/storage"
)

// NewQueueID returns a random id from 1 to [storage.MaxQueueID] (I1). A counter would repeat its
// values after a restore or failover.
func NewQueueID() int64 {
	return 1 + rand.Int64N(storage.MaxQueueID) //nolint:gosec // An id is not a secret.
}
