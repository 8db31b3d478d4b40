package postgres

import (
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// checkpointArgs returns the data, sequence and progress arrays of "renew" and "settle", in which
// NULL keeps the stored value. If no item saves anything, they are empty, and unnest pads them.
func checkpointArgs[T any](items []T, of func(*T) storage.Checkpoint) []any {
	data, sequences, progress := [][]byte{}, []int64{}, []*string{}
	for i := range items {
		c := of(&items[i])
		if !c.HasData && !c.HasProgress {
			continue
		}
		if n := len(items); len(data) == 0 {
			data, sequences, progress = make([][]byte, n), make([]int64, n), make([]*string, n)
		}
		if c.HasData {
			data[i], sequences[i] = nonNil(c.Data), c.Sequence
		}
		if c.HasProgress {
			progress[i] = new(core.SanitizeText(c.Progress))
		}
	}
	return []any{data, sequences, progress}
}
