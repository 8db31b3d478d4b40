package nats

import (
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// This file decides from the counters of NATS whether a stream has removed messages that a source
// had not stored. NATS keeps no other trace of that, not even a removed message's subject.

// reading is the state of a stream and of a consumer.
type reading struct {
	stream   *jetstream.StreamInfo
	consumer *jetstream.ConsumerInfo
	// subscribed is set if this replica was asking for messages.
	subscribed bool
}

// progress is what a later reading is compared with.
type progress struct {
	// created identifies the consumer. at is the time of the reading in Unix seconds.
	created, at int64
	// Every message up to the sequence number checked was stored, was not meant for the consumer, or
	// has been reported.
	checked uint64
	// deleted counts the gaps within the stream.
	deleted int
	// lead is by how much the consumer's position in the stream exceeds its deliveries.
	deliveries, lead int64
}

const progressFormat = "%d %d %d %d %d %d"

func (p progress) String() string {
	return fmt.Sprintf(progressFormat, p.created, p.at, p.checked, p.deleted, p.deliveries, p.lead)
}

// parseProgress returns the zero value for an empty text.
func parseProgress(text string) (p progress) {
	_, _ = fmt.Sscanf(text, progressFormat, &p.created, &p.at, &p.checked, &p.deleted, &p.deliveries, &p.lead)
	return p
}

func (r reading) progress(now time.Time) progress {
	c := r.consumer
	checked := max(c.Delivered.Stream, r.removedUpTo())
	if c.NumAckPending > 0 {
		checked = max(c.AckFloor.Stream, r.removedUpTo())
	} else if r.caughtUp() {
		checked = max(checked, r.stream.State.LastSeq)
	}
	return progress{
		created:    c.Created.UnixMicro(),
		at:         now.Unix(),
		checked:    checked,
		deleted:    r.stream.State.NumDeleted,
		deliveries: int64(c.Delivered.Consumer),
		lead:       int64(c.Delivered.Stream) - int64(c.Delivered.Consumer),
	}
}

// readsEverySequence reports whether the consumer should receive each sequence number of its stream.
// Filters and the replacement of a subject's older messages leave gaps by design.
func (r reading) readsEverySequence() bool {
	stream := &r.stream.Config
	consumer := &r.consumer.Config
	filters := slices.DeleteFunc(append([]string{consumer.FilterSubject}, consumer.FilterSubjects...), func(f string) bool { return f == "" })
	unfiltered := len(filters) == 0 || slices.Contains(filters, ">") ||
		(len(stream.Sources) == 0 && slices.Equal(slices.Sorted(slices.Values(filters)), slices.Sorted(slices.Values(stream.Subjects))))
	return unfiltered && !r.replaces() && stream.Mirror == nil && consumer.ReplayPolicy == jetstream.ReplayInstantPolicy
}

// skipped returns the number of messages that were certainly removed unread. A delivery advances a
// consumer that reads every sequence number by at most one, so only a loss increases its lead.
func (r reading) skipped(earlier, now progress) int64 {
	if !r.readsEverySequence() || earlier.created != now.created || earlier.deliveries > now.deliveries {
		return 0
	}
	return max(0, now.lead-earlier.lead)
}

// unattended reports whether no replica was asking for messages.
func (r reading) unattended() bool { return !r.subscribed && r.consumer.NumWaiting == 0 }

// caughtUp reports whether the consumer would have received a message at once. The position of such
// a consumer means nothing, because NATS moves it past other subjects only now and then.
func (r reading) caughtUp() bool {
	c := r.consumer
	return c.NumPending == 0 && c.NumAckPending < c.Config.MaxAckPending && !r.unattended()
}

// removedUpTo returns the sequence number up to which the stream has no messages.
func (r reading) removedUpTo() uint64 { return max(r.stream.State.FirstSeq, 1) - 1 }

// replacesMessages reports whether a stream removes a subject's older messages by design.
func replacesMessages(config *jetstream.StreamConfig) bool {
	return config.MaxMsgsPerSubject > 0 || config.AllowRollup
}

// replaces reports whether a newer message of a subject is meant to stand for the older ones.
func (r reading) replaces() bool {
	return replacesMessages(&r.stream.Config) || r.consumer.Config.DeliverPolicy == jetstream.DeliverLastPerSubjectPolicy
}

// removalsAreDiscards reports whether neither acknowledgements nor newer messages remove messages.
func (r reading) removalsAreDiscards() bool {
	return r.stream.Config.Retention == jetstream.LimitsPolicy && !r.replaces()
}

// discardsUntraced reports whether the stream's limits, and nothing else, move its start, and the
// consumer's counters would not show a loss.
func (r reading) discardsUntraced() bool {
	config := &r.stream.Config
	limited := config.MaxMsgs > 0 || config.MaxBytes > 0 || config.MaxAge > 0
	return limited && r.removalsAreDiscards() && !r.readsEverySequence()
}

// mayHaveDiscarded reports whether the stream can have removed an unread message within the given
// time. Where acknowledgements or newer messages remove messages too, only a limit suggests that.
func (r reading) mayHaveDiscarded(within time.Duration) bool {
	if r.removalsAreDiscards() {
		return true
	}
	return r.overflows() || (r.stream.Config.MaxAge > 0 && within >= r.stream.Config.MaxAge)
}

// overflows reports whether the stream is so full that a new message may remove the oldest.
func (r reading) overflows() bool {
	config := &r.stream.Config
	state := &r.stream.State
	full := (config.MaxMsgs > 0 && state.Msgs >= uint64(config.MaxMsgs)) || (config.MaxBytes > 0 && state.Bytes > uint64(config.MaxBytes)/2)
	return full && config.Discard == jetstream.DiscardOld
}

// overtaken reports whether the stream's start has passed messages that are not known to be stored.
// A purge moves the position to the start of the stream, so the earlier progress must confirm it.
func (r reading) overtaken(earlier, now progress) bool {
	removed := r.removedUpTo()
	behind := r.unattended() || (!r.caughtUp() && r.consumer.Delivered.Stream <= removed)
	if r.readsEverySequence() {
		removed = min(removed, r.consumer.Delivered.Stream) // skipped counts the others
	}
	return earlier.created == now.created && behind && earlier.checked < removed &&
		r.mayHaveDiscarded(time.Duration(now.at-earlier.at+1)*time.Second)
}

// deletedUnseen reports whether messages within the stream were deleted while no replica watched,
// and the consumer's counters cannot show whether it still needed them.
func (r reading) deletedUnseen(earlier, now progress) bool {
	return earlier.created == now.created && earlier.deleted < now.deleted && earlier.checked < r.stream.State.LastSeq &&
		r.unattended() && r.removalsAreDiscards() && !r.readsEverySequence()
}

// backlogVanished reports whether the consumer's backlog has shrunk by more than its deliveries.
func (r reading) backlogVanished(earlier reading) bool {
	total := func(c *jetstream.ConsumerInfo) uint64 { return c.Delivered.Consumer + c.NumPending }
	return !r.replaces() && r.consumer.Created.Equal(earlier.consumer.Created) && earlier.consumer.NumPending > 0 &&
		total(r.consumer) < total(earlier.consumer)
}
