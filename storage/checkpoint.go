package storage

// Size limits of a [Checkpoint], in bytes.
const (
	MaxCheckpointBytes = 16 << 10
	MaxProgressBytes   = 256
)

// Checkpoint is what a renewal saves along with its fenced write. The zero Checkpoint saves
// nothing.
type Checkpoint struct {
	// Data replaces the stored checkpoint if HasData is set. Empty data clears it.
	Data    []byte
	HasData bool
	// Sequence orders the writes of one claim that have data. If the claim has already saved data
	// with a higher Sequence, neither Data nor Progress is stored.
	Sequence int64
	// Progress replaces the stored progress if HasProgress is set.
	Progress    string
	HasProgress bool
}

// Then returns the one Checkpoint that has the effect of saving c and then next.
func (c Checkpoint) Then(next Checkpoint) Checkpoint {
	if next.HasData {
		if c.HasData && next.Sequence < c.Sequence {
			return c
		}
		c.Data = next.Data
		c.HasData = true
		c.Sequence = next.Sequence
	}
	if next.HasProgress {
		c.Progress = next.Progress
		c.HasProgress = true
	}
	return c
}
