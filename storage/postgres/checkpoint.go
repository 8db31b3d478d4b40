package postgres

import (
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// checkpointArgs holds what "renew" saves for each item. NULL keeps the stored value.
// If no item saves anything, the arrays are empty, and unnest pads them.
type checkpointArgs struct {
	Checkpoints         [][]byte
	CheckpointSequences []int64
	Progress            []*string
}

func newCheckpointArgs(items []storage.Renewal) checkpointArgs {
	args := checkpointArgs{Checkpoints: [][]byte{}, CheckpointSequences: []int64{}, Progress: []*string{}}
	for i := range items {
		c := items[i].Checkpoint
		if !c.HasData && !c.HasProgress {
			continue
		}

		if len(args.Checkpoints) == 0 {
			args.Checkpoints = make([][]byte, len(items))
			args.CheckpointSequences = make([]int64, len(items))
			args.Progress = make([]*string, len(items))
		}

		if c.HasData {
			args.Checkpoints[i] = nonNil(c.Data)
			args.CheckpointSequences[i] = c.Sequence
		}
		if c.HasProgress {
			args.Progress[i] = new(core.SanitizeText(c.Progress))
		}
	}
	return args
}
