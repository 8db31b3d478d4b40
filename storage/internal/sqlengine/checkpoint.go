package sqlengine

import (
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// withCheckpoint appends the columns of the checkpoint_list fragment to a row of a JSON list. A
// missing column reads as NULL, which keeps the stored value. Empty data is stored as NULL.
func withCheckpoint(v Values, row []any, c storage.Checkpoint) []any {
	if !c.HasData && !c.HasProgress {
		return row
	}

	var progress any
	if c.HasProgress {
		progress = core.SanitizeText(c.Progress)
	}
	row = append(row, progress)
	if c.HasData {
		row = append(row, nullText(v.BytesText(c.Data)), len(c.Data), c.Sequence)
	}
	return row
}
