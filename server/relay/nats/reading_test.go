package nats

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

func TestReading_DeletingAStoredMessageIsNoLoss(t *testing.T) {
	stopped := func(state jetstream.StreamState) reading {
		return reading{
			stream: &jetstream.StreamInfo{State: state},
			consumer: &jetstream.ConsumerInfo{
				Config:    jetstream.ConsumerConfig{FilterSubject: "orders", MaxAckPending: 1},
				Delivered: jetstream.SequenceInfo{Consumer: 3, Stream: 3},
			},
		}
	}
	earlier := stopped(jetstream.StreamState{FirstSeq: 1, LastSeq: 3}).progress(time.Time{})

	r := stopped(jetstream.StreamState{FirstSeq: 1, LastSeq: 3, NumDeleted: 1})
	require.False(t, r.deletedUnseen(earlier, r.progress(time.Time{})))
	r = stopped(jetstream.StreamState{FirstSeq: 1, LastSeq: 4, NumDeleted: 1})
	require.True(t, r.deletedUnseen(earlier, r.progress(time.Time{})), "the deleted message may be the new one")
}

// There, each acknowledgement can move the stream's start past the consumer.
func TestReading_BatchesOfAWorkQueueAreNotChecked(t *testing.T) {
	for retention, want := range map[jetstream.RetentionPolicy]bool{
		jetstream.LimitsPolicy: true, jetstream.InterestPolicy: false, jetstream.WorkQueuePolicy: false,
	} {
		r := reading{
			stream:   &jetstream.StreamInfo{Config: jetstream.StreamConfig{Retention: retention, MaxBytes: 1 << 20}},
			consumer: &jetstream.ConsumerInfo{Config: jetstream.ConsumerConfig{FilterSubject: "orders"}},
		}
		require.Equal(t, want, r.discardsUntraced(), retention)
	}
}
