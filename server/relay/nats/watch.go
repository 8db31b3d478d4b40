package nats

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// streamInfoSubject is the prefix of a request that a source may lack the permission for.
const streamInfoSubject = "$JS.API.STREAM.INFO."

// watcher reports the messages that NATS removes before the source has stored them.
type watcher struct {
	js               jetstream.JetStream
	source           *relay.Source
	stream, consumer string
	// checksBatches is set while the stream's limits could remove messages without a trace.
	checksBatches atomic.Bool
	// previous is the sequence number at which the last batch ended. Only firstJump uses it.
	previous uint64
}

func (w *watcher) streamInfo(ctx context.Context) (*jetstream.StreamInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*link.Grace) // a denied request gets no answer
	defer cancel()
	stream, err := w.js.Stream(ctx, w.stream)
	if err != nil {
		return nil, err
	}
	return stream.CachedInfo(), nil
}

// readConsumer completes a reading. The stream comes first, so that a consumer that keeps up is never
// behind the stream's start.
func (w *watcher) readConsumer(ctx context.Context, stream *jetstream.StreamInfo) (reading, error) {
	consumer, err := w.js.Consumer(ctx, w.stream, w.consumer)
	if err != nil {
		return reading{}, err
	}
	return reading{stream: stream, consumer: consumer.CachedInfo(), subscribed: true}, nil
}

// read takes a reading.
func (w *watcher) read(ctx context.Context) (reading, error) {
	stream, err := w.streamInfo(ctx)
	if err != nil {
		return reading{}, err
	}
	return w.readConsumer(ctx, stream)
}

// run watches until ctx ends. c is the consumer's state before the subscription.
func (w *watcher) run(ctx context.Context, c *jetstream.ConsumerInfo) {
	for wait := time.Duration(0); retry.Sleep(ctx, wait) == nil; wait = time.Minute {
		stream, err := w.streamInfo(ctx)
		blind := reading{stream: &jetstream.StreamInfo{}, consumer: c}
		switch {
		case err == nil:
			w.follow(ctx, reading{stream: stream, consumer: c}, w.read)
		case blind.readsEverySequence():
			w.follow(ctx, blind, func(ctx context.Context) (reading, error) { return w.readConsumer(ctx, blind.stream) })
		case ctx.Err() == nil:
			w.source.ReportError(ctx, fmt.Errorf("cannot check for skipped data; let the user request %s%s: %w", streamInfoSubject, w.stream, err))
		}
	}
}

// follow compares each reading with the one before, starting with r, until ctx ends. The replicas
// share their progress, so that a loss is also found after a restart.
func (w *watcher) follow(ctx context.Context, r reading, read func(context.Context) (reading, error)) {
	w.checksBatches.Store(r.discardsUntraced())
	last := r.progress(w.source.Now())
	before, err := w.share(ctx, r, last)
	for err != nil {
		if retry.Sleep(ctx, relay.ProbeInterval) != nil {
			return
		}
		before, err = w.share(ctx, r, last)
	}
	if r.skipped(before, last) == 0 && (r.overtaken(before, last) || r.deletedUnseen(before, last)) {
		w.suspect(ctx)
	}

	shared := last
	for retry.Sleep(ctx, relay.ProbeInterval) == nil {
		next, err := read(ctx)
		if err != nil {
			continue // the subscription notices a lasting failure
		}

		now := next.progress(w.source.Now())
		if !next.readsEverySequence() && (next.overtaken(last, now) || next.backlogVanished(r)) {
			w.suspect(ctx)
		}
		w.checksBatches.Store(next.discardsUntraced())
		r = next
		last = now

		if now.checked == shared.checked && now.deleted == shared.deleted && now.lead == shared.lead {
			continue
		}
		if _, err := w.share(ctx, r, now); err == nil {
			shared = now
		}
	}

	// Record the last few seconds too. Otherwise, the next start would suspect their messages.
	final, cancel := context.WithTimeout(context.WithoutCancel(ctx), link.Grace/2)
	defer cancel()
	if r, err = read(final); err != nil {
		return
	}

	now := r.progress(w.source.Now())
	if r.skipped(shared, now) == 0 && !r.overtaken(last, now) { // or else leave the report to the next start
		_, _ = w.share(final, r, now)
	}
}

// share stores the progress of r, and returns the one that it replaces. It reports a certain loss
// between the two, so only one replica does.
func (w *watcher) share(ctx context.Context, r reading, now progress) (progress, error) {
	text, err := w.source.SwapMark(ctx, now.String())
	if err != nil {
		return progress{}, err
	}
	before := parseProgress(text)
	if n := r.skipped(before, now); n > 0 {
		w.source.Skipped(ctx, fmt.Sprintf("NATS removed at least %d of the messages of stream %s up to sequence %d before they were read",
			n, w.stream, r.consumer.Delivered.Stream))
	}
	return before, nil
}

func (w *watcher) suspect(ctx context.Context) {
	w.source.PossiblySkipped(ctx, fmt.Sprintf("NATS removed messages of stream %s, and does not record whether consumer %s still needed them",
		w.stream, w.consumer))
}

// storedBatch describes the messages of one database transaction.
type storedBatch struct {
	messages []*jetstream.MsgMetadata
	// newest is the last message that had arrived, within the consumer's limit, when the batch was
	// acknowledged.
	newest *jetstream.MsgMetadata
	// full is set if that limit was reached.
	full bool
}

// firstJump returns the sequence number of the first message that follows a gap in the sequence and
// has a backlog behind it, or zero if there is none.
func (w *watcher) firstJump(messages []*jetstream.MsgMetadata) (sequence uint64) {
	for _, m := range messages {
		if sequence == 0 && w.previous > 0 && m.Sequence.Stream > w.previous+1 && m.NumPending > 0 {
			sequence = m.Sequence.Stream
		}
		w.previous = m.Sequence.Stream
	}
	return sequence
}

// checkBatch suspects a loss if the stream's start has passed the consumer while a batch arrived or
// was stored. A burst can do that, and the source can catch up again, between two periodic readings.
func (w *watcher) checkBatch(ctx context.Context, b storedBatch) {
	jump := w.firstJump(b.messages)
	behind := b.full || b.newest.NumPending > 0
	if !w.checksBatches.Load() || (jump == 0 && !behind) {
		return
	}
	stream, err := w.streamInfo(ctx)
	if err != nil {
		// Do not wait for another timeout after each batch. The next periodic reading resumes the checks.
		w.checksBatches.Store(false)
		return
	}
	jumpedToStart := jump > 0 && stream.State.FirstSeq >= jump
	passed := behind && stream.State.FirstSeq > b.newest.Sequence.Stream+1
	if !jumpedToStart && !passed {
		return
	}
	r, err := w.readConsumer(ctx, stream)
	if err != nil {
		return
	}
	// Traffic on other subjects alone is no sign of a loss.
	hasTraffic := r.consumer.NumPending > 0 || r.consumer.Delivered.Consumer > b.newest.Sequence.Consumer
	if (jumpedToStart && r.overflows()) || (passed && hasTraffic) {
		w.suspect(ctx)
	}
}

// watchHeld reports removed messages that wait to be stored, until ctx ends. The consumer's counters
// do not show them, because they count as delivered.
func (w *watcher) watchHeld(ctx context.Context, held *unacked) {
	var earlier uint64
	for retry.Sleep(ctx, relay.ProbeInterval) == nil {
		oldest := held.oldest()
		if oldest == earlier {
			w.reportRemoved(ctx, oldest)
		}
		earlier = oldest
	}
}

// reportRemoved reports an unstored message that NATS cannot deliver again. Zero means no message.
func (w *watcher) reportRemoved(ctx context.Context, sequence uint64) {
	if sequence == 0 {
		return
	}
	info, err := w.streamInfo(ctx)
	if err == nil && sequence < info.State.FirstSeq && !replacesMessages(&info.Config) {
		w.source.PossiblySkipped(ctx, fmt.Sprintf("NATS removed messages of stream %s, from sequence %d, that the source had received and not stored. "+
			"They are lost if it stops or reconnects before it can store them", w.stream, sequence))
	}
}
