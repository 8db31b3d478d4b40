package core

import (
	"cmp"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// MaxReplaced is the number of messages that one message with ReplacePending cancels (DB1).
const MaxReplaced = 1000

// Replaced describes a pending message that a newer one replaces.
type Replaced struct {
	Flow                  storage.Flow
	CreateTime, ReadyTime time.Time
	// Ready is set if the message is in the ready stage.
	Ready bool
	// Delivered is set if the message has been claimed, which ended its window.
	Delivered bool
}

// Replacement is the new state of a message that has replaced others.
type Replacement struct {
	Flow      storage.Flow
	ReadyTime time.Time
	// KeepsPlace reports that the message takes the place of a ready head. It must become ready with
	// exactly ReadyTime, which is in the past. Otherwise it is promoted as usual.
	KeepsPlace bool
}

// Superseded returns the flow of a message that the message by replaces.
func Superseded(old storage.Flow, by storage.Ref) storage.Flow {
	old.ReplacedBy = by
	return old
}

// Replace returns the new state of a message with the given flow and ready time, which replaces the
// messages in old (DB1, DB2).
//
// A backend applies it after inserting a batch, for the last new message of each ordering key for
// which [storage.NewMessage.Replaces] is true. old holds the oldest [MaxReplaced] pending messages of
// the key that precede that message and that the backend could lock. The backend cancels them, sets
// their Flow.ReplacedBy, and then updates the key's head.
func Replace(flow storage.Flow, ready, now time.Time, old []Replaced) Replacement {
	r := Replacement{Flow: flow, ReadyTime: ready}
	for _, m := range old {
		if m.Delivered {
			continue
		}
		first := cmp.Or(m.Flow.First, m.CreateTime.UnixMicro())
		if r.Flow.First == 0 || first < r.Flow.First {
			r.Flow.First = first
		}
	}

	if r.Flow.First != 0 && flow.MaxDelayMillis > 0 {
		limit := time.UnixMicro(r.Flow.First).UTC().Add(time.Duration(flow.MaxDelayMillis) * time.Millisecond)
		if limit.Before(ready) {
			r.ReadyTime = Later(limit, now)
		}
	}

	// If every replacement went to the end of the line, a key that changes often would never reach
	// the front of a backlog.
	for _, m := range old {
		if m.Ready && !r.ReadyTime.After(now) {
			r.ReadyTime = m.ReadyTime
			r.KeepsPlace = true
		}
	}
	return r
}
