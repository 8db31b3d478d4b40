package stress

import (
	"github.com/queuebox/queuebox/storage"
)

// Counts holds the numbers of a batch's members by state.
type Counts struct{ Unfinished, Completed, Dead, Cancelled int64 }

// A Member is the row of a message that may belong to a batch.
type Member struct {
	Payload Payload
	State   State
	Flow    storage.Flow
}

// CheckCounts compares the records of the batches, by name, with the rows of their members. Both must
// come from one snapshot of the database, and no member may have been deleted.
func (h *History) CheckCounts(records map[string]Counts, members []Member) {
	counted := map[string]Counts{}
	for name := range records {
		counted[name] = Counts{}
	}
	for _, m := range members {
		name := m.Flow.Batch.Key
		if want := m.Payload.batch(); want != "" && name != want {
			h.Fail(WrongCount, "message %s is stored in batch %q", m.Payload, name)
		}
		if name != "" {
			counted[name] = counted[name].with(m)
		}
	}
	for name, want := range counted {
		got, found := records[name]
		if !found {
			h.Fail(WrongCount, "batch %s has members but no record", name)
		} else if got != want {
			h.Fail(WrongCount, "the record of batch %s has %+v, but its members are %+v", name, got, want)
		}
	}
}

func (c Counts) with(m Member) Counts {
	switch {
	case m.State == Completed:
		c.Completed++
	case m.State == Dead:
		c.Dead++
	case m.State != Cancelled:
		c.Unfinished++
	default:
		c.Cancelled++
	}
	return c
}
