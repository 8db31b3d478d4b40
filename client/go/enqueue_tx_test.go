package queuebox_test

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type recordingTx struct{ inserted []queuebox.NewMessage }

func (tx *recordingTx) Insert(_ context.Context, _ string, ms []queuebox.NewMessage) error {
	tx.inserted = append(tx.inserted, ms...)
	return nil
}

func TestEnqueueTx_GeneratesKeysWithoutChangingItsInput(t *testing.T) {
	var tx recordingTx
	ms := []queuebox.NewMessage{{}, {}, {IdempotencyKey: "mine"}}
	targets, err := queuebox.EnqueueTx(t.Context(), &tx, nil, "q", ms...)
	require.NoError(t, err)
	require.Len(t, targets, 3)
	for i, target := range targets {
		require.Equal(t, queuebox.Target{IdempotencyKey: tx.inserted[i].IdempotencyKey}, target)
	}
	require.Regexp(t, `^tx-[0-9a-f]{34}$`, targets[0].IdempotencyKey)
	require.NotEqual(t, targets[0], targets[1])
	require.Equal(t, "mine", targets[2].IdempotencyKey)
	require.Empty(t, ms[0].IdempotencyKey, "a reused message must get a new key")
}

func TestEnqueueTx_InsertsNothingIfAMessageIsInvalid(t *testing.T) {
	many := map[string]string{}
	for i := range 65 {
		many[strconv.Itoa(i)] = ""
	}
	for field, m := range map[string]queuebox.NewMessage{
		"ordering_key":    {OrderingKey: strings.Repeat("k", 256)},
		"attributes":      {Attributes: many},
		"metadata":        {Metadata: map[string]string{"k": strings.Repeat("v", 4096)}},
		"available_time":  {Delay: time.Second, AvailableTime: time.Unix(1, 0)},
		"batch_key":       {BatchKey: strings.Repeat("k", 256)},
		"batch_queue":     {BatchQueue: "home"},
		"after_batch":     {AfterBatch: "b", BatchKey: "b", BatchQueue: "q"},
		"require_success": {RequireSuccess: true},
		"leave_group":     {GroupKey: "g", LeaveGroup: true},
		"leave_batch":     {BatchKey: "b", LeaveBatch: true},
		"replace_pending": {ReplacePending: true},
		"max_delay_ms":    {OrderingKey: "k", ReplacePending: true, Delay: time.Minute, MaxDelay: time.Second},
	} {
		var tx recordingTx
		var e *queuebox.Error
		_, err := queuebox.EnqueueTx(t.Context(), &tx, nil, "q", queuebox.NewMessage{}, m)
		require.ErrorAs(t, err, &e)
		require.Equal(t, "requests[1]."+field, e.Field())
		require.Empty(t, tx.inserted)
	}

	var e *queuebox.Error
	_, err := queuebox.EnqueueTx(t.Context(), &recordingTx{}, nil, "q", queuebox.NewMessage{AfterBatch: "b", ExpireTime: time.Unix(1, 0)})
	require.ErrorAs(t, err, &e)
	require.Contains(t, e.Field(), "after_batch")
}
