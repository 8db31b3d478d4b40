package telemetry

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// A count that starts during a lookup already includes the ingested messages. Adding them to the
// estimate afterward would count them twice, and max_messages would refuse messages that fit.
//
// Rules: L3
func TestRecorder_IngestResizesQueuesBeforeAnyLookup(t *testing.T) {
	sizes := map[int64]int64{}
	want := map[int64]int64{1: 2, 2: 1}
	r := NewRecorder(RecorderConfig{
		Metrics: NewMetrics(10, nil, nil),
		History: history.New(history.Config{Now: time.Now}),
		QueueName: func(context.Context, int64) (name, label string) {
			require.Equal(t, want, sizes)
			return "q", "q"
		},
		Resize: func(queueID, n int64) { sizes[queueID] += n },
	})
	r.Ingested(t.Context(), &storage.IngestResult{InsertedQueues: []int64{1, 2, 1}})
	require.Equal(t, want, sizes)
}
