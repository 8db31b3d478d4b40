package nats

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// deniedStreams counts the requests for a stream's state, which all time out.
type deniedStreams struct {
	jetstream.JetStream
	requests int
}

func (d *deniedStreams) Stream(context.Context, string) (jetstream.Stream, error) {
	d.requests++
	return nil, context.DeadlineExceeded
}

func TestWatch_UnansweredCheckDoesNotDelayEveryBatch(t *testing.T) {
	js := &deniedStreams{}
	w := &watcher{js: js}
	w.checksBatches.Store(true)
	for range 3 {
		w.checkBatch(t.Context(), storedBatch{newest: &jetstream.MsgMetadata{}, full: true})
	}
	require.Equal(t, 1, js.requests)
}

func TestWatch_JumpIsFoundAnywhereInABatch(t *testing.T) {
	// batch returns the messages of a consumer whose backlog ends at sequence number 300.
	batch := func(sequences ...uint64) (messages []*jetstream.MsgMetadata) {
		for _, s := range sequences {
			messages = append(messages, &jetstream.MsgMetadata{Sequence: jetstream.SequencePair{Stream: s}, NumPending: 300 - s})
		}
		return messages
	}
	var w watcher
	require.Zero(t, w.firstJump(batch(5, 6)), "the first message follows no gap")
	require.Zero(t, w.firstJump(batch(7, 8)))
	require.EqualValues(t, 101, w.firstJump(batch(9, 101, 102, 150)))
	require.EqualValues(t, 200, w.firstJump(batch(200, 201)))
	require.Zero(t, w.firstJump(batch(300)), "no backlog follows it")
}
