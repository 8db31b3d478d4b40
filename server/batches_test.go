package server

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// counts returns a batch without the fields that identify it.
func counts(response jsonValue) string {
	batch := response.at("batch").value.(map[string]any)
	for _, field := range []string{"queue", "batchKey", "createTime"} {
		delete(batch, field)
	}
	return response.text("batch")
}

// Rules: F1, F3, F4
func TestBatches_CallbackFollowsItsBatch(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		const batch = `{$q, "batch_key": "b"}`
		c.refuses("BATCH_NOT_FOUND", "producer", "GetBatch", batch)
		callback := c.call("producer", "BatchEnqueue", `{"requests": [
			{$q, "batch_key": "b"}, {$q, "batch_key": "b", "group_key": "g", "ordering_key": "k"},
			{$q, "after_batch": "b"}, {$q, "after_batch": "b", "require_success": true}
		]}`).text("responses.2.messageId")
		c.refuses("BATCH_NOT_FOUND after_batch", "producer", "Enqueue", `{$q, "after_batch": "other"}`)
		c.refuses("INVALID_ARGUMENT batch_key", "observer", "GetBatch", `{$q}`)
		require.JSONEq(t, `{"unfinishedCount": "2", "waitingCallbackCount": "2"}`, counts(c.call("observer", "GetBatch", batch)))
		_, first := c.take()
		_, second := c.take()
		c.call("worker", "DeadLetter", `{%s}`, first)
		c.refuses("PERMISSION_DENIED follow_ups[0].queue", "worker", "Complete", `{%s, "follow_ups": [{$q}]}`, second)
		c.refuses("BATCH_NOT_FOUND follow_ups[1].after_batch", "admin", "Complete", `{%s, "follow_ups": [{$q}, {$q, "after_batch": "other"}]}`, second)
		c.call("admin", "Complete", `{%s, "follow_ups": [{$q}]}`, second)
		m, third := c.take()
		require.Equal(t, []string{"g", "b", "mine.q"}, []string{m.text("groupKey"), m.text("batchKey"), m.text("batchQueue")})
		c.call("worker", "Complete", `{%s}`, third)

		m, claim := c.take()
		require.Equal(t, []string{callback, "b"}, []string{m.text("messageId"), m.text("afterBatch")})
		require.JSONEq(t, `{"completedCount": "2", "deadCount": "1"}`, m.text("batchOutcome"))
		require.Empty(t, c.call("worker", "Claim", `{$q}`).text("messages"), "the dead member holds the other callback")
		c.refuses("BATCH_CLOSED batch_key", "producer", "Enqueue", batch)
		c.refuses("BATCH_CLOSED follow_ups[0].batch_key", "admin", "Complete", `{%s, "follow_ups": [%s]}`, claim, batch)

		for range 2 {
			require.JSONEq(t, `{"completedCount": "2", "deadCount": "1", "released": true}`, counts(c.call("producer", "AcceptBatchFailures", batch)))
		}
		m, _ = c.take()
		require.Equal(t, "true", m.text("requireSuccess"))
	})
}

// Rules: F7
func TestBatches_CancelledBatchRunsNoCallback(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		const batch = `{$q, "batch_key": "b"}`
		c.refuses("BATCH_NOT_FOUND", "producer", "CancelBatch", batch)
		require.Empty(t, c.call("observer", "ListQueues", `{}`).text("queues"))
		callback := c.call("producer", "BatchEnqueue", `{"requests": [
			{$q, "after_batch": "b"}, {$q, "batch_key": "b"}, {"queue": "mine.rows", "batch_key": "b", "batch_queue": "mine.q"},
			{"queue": "mine.rows", "batch_key": "b"}
		]}`).text("responses.0.messageId")
		_, claim := c.take()
		c.refuses("INVALID_ARGUMENT resume_token", "producer", "CancelBatch", `{$q, "batch_key": "b", "resume_token": "b1"}`)
		for range 2 {
			got := c.call("producer", "CancelBatch", batch)
			require.Empty(t, got.text("more"))
			require.JSONEq(t, `{"unfinishedCount": "1", "cancelledCount": "1", "cancelled": true}`, counts(got))
		}
		require.Equal(t, "true", c.call("worker", "Renew", `{%s}`, claim).text("cancelRequested"))
		c.call("admin", "Complete", `{%s, "follow_ups": [{$q}]}`, claim)
		require.JSONEq(t, `{"completedCount": "1", "cancelledCount": "2", "cancelled": true}`, counts(c.call("producer", "GetBatch", batch)))
		require.Equal(t, "MESSAGE_STATE_CANCELLED", c.call("observer", "GetMessage", `{$q, "message_id": %q}`, callback).text("message.state"))
		require.Empty(t, c.call("worker", "Claim", `{$q}`).text("messages"))
		c.refuses("BATCH_CLOSED", "producer", "AcceptBatchFailures", batch)
		c.refuses("BATCH_CLOSED after_batch", "producer", "Enqueue", `{$q, "after_batch": "b", "batch_key": "outer"}`)

		// The batch of the same name in the other queue is another one.
		const states = `{"queue": "mine.rows", "filter": {"batch_key": "b"%s}}`
		for home, want := range map[string]string{
			`, "batch_queue": "mine.rows"`:  "MESSAGE_STATE_PENDING",
			`, "batch_queue": "mine.q"`:     "MESSAGE_STATE_CANCELLED",
			`, "batch_queue": "mine.other"`: "",
		} {
			list := c.call("observer", "ListMessages", states, home)
			require.Equal(t, []string{want, ""}, []string{list.text("messages.0.state"), list.text("messages.1")}, home)
		}
		require.Equal(t, "1", c.call("observer", "CountMessages", `{$q, "filter": {"after_batch": "b"}}`).text("messageCount"))
	})
}

// Rules: F8
func TestBatches_ImportLeavesBatchesBehind(t *testing.T) {
	c := jsonClient{serveRoles(t)}
	c.call("producer", "BatchEnqueue", `{"requests": [
		{$q, "batch_key": "b", "group_key": "g", "idempotency_key": "member"}, {$q, "after_batch": "b", "idempotency_key": "callback"}
	]}`)
	for range 2 {
		_, claim := c.take()
		c.call("worker", "Complete", `{%s}`, claim)
	}
	exported := c.call("admin", "ExportMessages", `{$q}`).text("messages")
	require.Equal(t, "2", c.call("admin", "ImportMessages", `{$q, "messages": %s}`, exported).text("duplicateCount"))
	require.Equal(t, "2", c.call("admin", "ImportMessages", `{"queue": "mine.new", "messages": %s}`, exported).text("importedCount"))
	copies := c.call("observer", "ListMessages", `{"queue": "mine.new"}`)
	require.Equal(t, "g", copies.text("messages.1.groupKey"))
	require.NotRegexp(t, "(?i)batch", copies.text("messages"))
	c.refuses("BATCH_NOT_FOUND", "observer", "GetBatch", `{"queue": "mine.new", "batch_key": "b"}`)
}

func TestBatches_MemberWithAnEditedKeyIsANewMessage(t *testing.T) {
	c := jsonClient{serveRoles(t)}
	c.call("producer", "Enqueue", `{$q, "group_key": "g", "idempotency_key": "first"}`)
	edited := strings.Replace(c.call("admin", "ExportMessages", `{$q}`).text("messages"), "first", "second", 1)
	require.Equal(t, "1", c.call("admin", "ImportMessages", `{$q, "messages": %s}`, edited).text("importedCount"))
}
