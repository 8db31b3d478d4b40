package server

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func exported(key string, state queueboxv1.MessageState) *queueboxv1.Message {
	m := &queueboxv1.Message{IdempotencyKey: key, State: state}
	if state == queueboxv1.MessageState_MESSAGE_STATE_DEAD {
		m.DeadReason = queueboxv1.DeadReason_DEAD_REASON_REJECTED
	}
	return m
}

func badImports() (cases []badInput) {
	type message = queueboxv1.Message
	add := func(field string, change func(m *message)) *badInput {
		call := func(h *harness, _ *queueboxv1.ClaimedMessage) error {
			m := exported("bad", queueboxv1.MessageState_MESSAGE_STATE_PENDING)
			change(m)
			good := exported("good", queueboxv1.MessageState_MESSAGE_STATE_PENDING)
			_, err := h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: []*message{good, m}})
			return err
		}
		cases = append(cases, badInput{"ImportMessages, " + field, call, codes.InvalidArgument, invalid, "messages[1]." + field})
		return &cases[len(cases)-1]
	}
	add("state", func(m *message) { m.State = 0 })
	add("message_id", func(m *message) { m.IdempotencyKey = "" })
	add("idempotency_key", func(m *message) { m.IdempotencyKey = "(rejected)1" })
	add("dead_reason", func(m *message) { m.State = queueboxv1.MessageState_MESSAGE_STATE_DEAD })
	add("dead_reason", func(m *message) { m.DeadReason = queueboxv1.DeadReason_DEAD_REASON_EXPIRED })
	add("result", func(m *message) { m.Result = []byte("r") })
	add("attempt", func(m *message) { m.Attempt = 1<<31 - 1 })
	add("attempt", func(m *message) {
		m.Attempt = 3
		m.MaxAttempts = 3
	})
	add("max_attempts", func(m *message) { m.MaxAttempts = -1 })
	add("payload", func(m *message) { m.PayloadBytes = 5 })
	add("progress", func(m *message) { m.Progress = strings.Repeat("p", 257) })
	add("after_batch", func(m *message) { m.AfterBatch = "b" })
	add("failed_attempts[0].outcome", func(m *message) { m.FailedAttempts = []*queueboxv1.FailedAttempt{{}} })
	add("payload", func(m *message) { m.Payload = make([]byte, 1<<20+1) }).reason = "PAYLOAD_TOO_LARGE"
	reused := add("idempotency_key", func(m *message) { m.IdempotencyKey = "taken" })
	reused.code = codes.AlreadyExists
	reused.reason = "IDEMPOTENCY_KEY_REUSED"
	reused.field = ""
	return cases
}

func TestImport_RunningMessageIsDeliveredAgainAfterAnImport(t *testing.T) {
	h := serve(t)
	_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "old", MaxAttempts: 1})
	require.NoError(t, err)
	claimed, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "old"})
	require.NoError(t, err)
	running := []*queueboxv1.Message{claimed.GetMessages()[0].GetMessage()}

	out, err := h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "old", Messages: running})
	require.NoError(t, err)
	require.Equal(t, int64(1), out.GetDuplicateCount(), "the queue from which it came still has the message")

	_, err = h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: running})
	require.NoError(t, err)
	m := h.claim().GetMessage()
	require.Equal(t, int32(1), m.GetAttempt())
	require.Equal(t, "import/"+running[0].GetMessageId(), m.GetIdempotencyKey())
}

func TestImport_ImportedVersionDoesNotRunAfterANewerOne(t *testing.T) {
	h := serve(t)
	version := func(queue string) {
		_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "k", ReplacePending: true})
		require.NoError(t, err)
	}
	export := func(queue string) []*queueboxv1.Message {
		page, err := h.ExportMessages(h.ctx(), &queueboxv1.ExportMessagesRequest{Queue: queue})
		require.NoError(t, err)
		return page.GetMessages()
	}
	version("old")
	_, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "old"})
	require.NoError(t, err)
	version("old")
	_, err = h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: export("old")})
	require.NoError(t, err)

	moved := export("q")
	require.Len(t, moved, 2)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, moved[0].GetState(), "it was replaced while it ran")
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PENDING, moved[1].GetState())
	require.True(t, moved[1].GetReplacePending())

	dead := export("old")[0]
	dead.State = queueboxv1.MessageState_MESSAGE_STATE_DEAD
	dead.DeadReason = queueboxv1.DeadReason_DEAD_REASON_REJECTED
	_, err = h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "other", Messages: []*queueboxv1.Message{dead}})
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, export("other")[0].GetState(), "it cannot be redriven")
}

func TestImport_RedrivenMessageKeepsItsAttemptsAfterAnImport(t *testing.T) {
	h := serve(t)
	limit := DefaultConfig().QueueDefaults.MaxAttempts
	redriven := exported("k", queueboxv1.MessageState_MESSAGE_STATE_PENDING)
	redriven.Attempt = limit + 1
	redriven.MaxAttempts = 2 * limit
	redriven.MaxAttemptsInherited = true
	_, err := h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: []*queueboxv1.Message{redriven}})
	require.NoError(t, err)
	require.Equal(t, 2*limit, h.claim().GetMessage().GetMaxAttempts())
}

func TestImport_CreatesAQueueOnlyIfEnqueueWould(t *testing.T) {
	h := serve(t, func(c *Config) { c.CreateQueues = false })
	dead := exported("k", queueboxv1.MessageState_MESSAGE_STATE_DEAD)
	_, err := h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: []*queueboxv1.Message{dead}})
	requireReason(t, err, codes.NotFound, "QUEUE_NOT_FOUND")
}
