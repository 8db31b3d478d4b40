package core

import (
	"math"
	"math/rand/v2"
)

// NewRecordVersion returns a value for storage.Record.Version.
func NewRecordVersion() int64 {
	return 1 + rand.Int64N(math.MaxInt64) //nolint:gosec // a version is not a secret
}
