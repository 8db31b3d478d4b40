package server

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/dynamicpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// jsonClient sends requests that are written as JSON over either transport. In a request, $q stands
// for the field that names the test's queue.
type jsonClient struct {
	*roleHarness
}

// jsonValue is a decoded response, or a part of one.
type jsonValue struct{ value any }

// at follows a path of field names and list indexes, such as "messages.0.claimToken".
func (v jsonValue) at(path string) jsonValue {
	for step := range strings.SplitSeq(path, ".") {
		switch x := v.value.(type) {
		case map[string]any:
			v.value = x[step]
		case []any:
			if i, _ := strconv.Atoi(step); i < len(x) {
				v.value = x[i]
			} else {
				v.value = nil
			}
		}
	}
	return v
}

// text returns a string as it is, a missing value as "", and any other value as JSON.
func (v jsonValue) text(path string) string {
	value := v.at(path).value
	if s, ok := value.(string); ok || value == nil {
		return s
	}
	data, _ := json.Marshal(value)
	return string(data)
}

func eachTransport(t *testing.T, test func(*testing.T, jsonClient)) {
	t.Helper()
	for _, transport := range []string{"gRPC", "JSON"} {
		t.Run(transport, func(t *testing.T) {
			h := serveRoles(t)
			h.transport = transport
			test(t, jsonClient{h})
		})
	}
}

// try returns the response without its zero values, or the reason and field of the error.
func (c jsonClient) try(role, method, format string, args ...any) (out jsonValue, failure string) {
	c.t.Helper()
	body := strings.ReplaceAll(fmt.Sprintf(format, args...), "$q", `"queue": "mine.q"`)
	for _, rpc := range c.rpcs() {
		if string(rpc.Name()) != method {
			continue
		}
		path, req, resp := fmt.Sprintf("/%s/%s", rpc.Parent().FullName(), method), dynamicpb.NewMessage(rpc.Input()), dynamicpb.NewMessage(rpc.Output())
		if c.transport == "gRPC" {
			require.NoError(c.t, protojson.Unmarshal([]byte(body), req))
			if err := c.conn.Invoke(c.as(role), path, req, resp); err != nil {
				d := detailsOf(c.t, err)
				return out, d.reason + " " + d.metadata["field"]
			}
		} else if got := c.post(path, body, "Authorization", "Bearer "+c.tokens[role]); got.status != http.StatusOK {
			return out, got.Reason + " " + got.Field
		} else {
			require.NoError(c.t, protojson.Unmarshal([]byte(got.body), resp))
		}
		require.NoError(c.t, json.Unmarshal([]byte(protojson.Format(resp)), &out.value))
		return out, ""
	}
	return out, "unknown method"
}

func (c jsonClient) call(role, method, format string, args ...any) jsonValue {
	c.t.Helper()
	out, failure := c.try(role, method, format, args...)
	require.Empty(c.t, failure, method)
	return out
}

func (c jsonClient) refuses(want, role, method, format string, args ...any) {
	c.t.Helper()
	_, failure := c.try(role, method, format, args...)
	require.Equal(c.t, want, strings.TrimSpace(failure), method, format)
}

// take claims a message. It returns the message and the request fields that identify the claim.
func (c jsonClient) take() (m jsonValue, claim string) {
	c.t.Helper()
	got := c.call("worker", "Claim", `{$q, "wait_ms": 20000, "lease_ms": 600000}`).at("messages.0")
	require.NotNil(c.t, got.value)
	return got.at("message"), fmt.Sprintf(`$q, "message_id": %q, "claim_token": %q`, got.text("message.messageId"), got.text("claimToken"))
}

func base64Of(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// Rules: G1, G4
func TestGroups_TakeTurns(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		c.call("admin", "CreateQueue", `{"queue": {$q, "max_in_flight_per_group": 1, "group_overrides": {"vip": {"max_in_flight": 2}}}}`)
		var last string
		for _, group := range []string{"a", "a", "vip", "vip", "vip", "vip", "", "", "a"} {
			last = c.call("producer", "Enqueue", `{$q, "group_key": %q}`, group).text("messageId")
		}
		var groups, claims []string
		for range 4 {
			m, claim := c.take()
			groups, claims = append(groups, m.text("groupKey")), append(claims, claim)
		}
		require.Equal(t, []string{"a", "vip", "vip", ""}, groups)
		require.Equal(t, "EMPTY_REASON_NONE_READY", c.call("worker", "Claim", `{$q}`).text("emptyReason"))

		c.refuses("PERMISSION_DENIED", "worker", "ListGroups", `{$q}`)
		c.refuses("INVALID_ARGUMENT max_groups", "observer", "ListGroups", `{$q, "max_groups": 101}`)
		require.JSONEq(t, `[
			{"groupKey": "vip", "admittedCount": "2", "waitingCount": "2", "limit": {"maxInFlight": 2}},
			{"groupKey": "a", "admittedCount": "1", "waitingCount": "2", "limit": {"maxInFlight": 1}}
		]`, c.call("observer", "ListGroups", `{$q, "max_groups": 2}`).text("groups"))
		require.Equal(t, `waiting for a slot in group "a"`, c.call("observer", "ExplainMessage", `{$q, "message_id": %q}`, last).text("blockers.0"))
		finding := c.call("observer", "ExplainQueue", `{$q}`).at("findings.0")
		require.Equal(t, "QUEUE_CAUSE_GROUP_LIMIT", finding.text("cause"))
		require.Equal(t, `The queue has 2 messages waiting for a slot in group "vip", which is limited to 2 in flight.`, finding.text("description"))
		require.Len(t, c.call("observer", "ListMessages", `{$q, "filter": {"group_key": "a"}}`).at("messages").value, 3)
		require.NotContains(t, c.scrape(), `"vip"`)

		c.call("worker", "Complete", `{%s}`, claims[0])
		m, _ := c.take()
		require.Equal(t, "a", m.text("groupKey"))
	})
}

// Rules: G5
func TestGroup_Settings(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		require.Equal(t, "true", c.call("worker", "DeclareQueue", `{$q, "max_in_flight_per_group": 3, "max_claims_per_second_per_group": 0.5}`).text("applied"))

		overrides := func(n int) string {
			entries := make([]string, n)
			for i := range entries {
				entries[i] = fmt.Sprintf(`"g%d": {"max_claims_per_second": 2}`, i)
			}
			return `"group_overrides": {` + strings.Join(entries, ",") + "}"
		}
		const update = `{"queue": {$q, %s}}`
		q := c.call("admin", "UpdateQueue", update, overrides(api.MaxGroupOverrides)+`, "max_in_flight_per_group": 0`).at("queue")
		require.Len(t, q.at("groupOverrides").value, api.MaxGroupOverrides)
		require.Equal(t, "0", q.text("maxInFlightPerGroup"))
		require.JSONEq(t, `[{"field": "max_in_flight_per_group", "declared": "3", "stored": "0"}]`,
			c.call("worker", "DeclareQueue", `{$q, "max_in_flight_per_group": 3, "max_claims_per_second_per_group": 0.5}`).text("differences"))
		require.Equal(t, "0.5", q.text("maxClaimsPerSecondPerGroup"))
		for settings, field := range map[string]string{
			overrides(api.MaxGroupOverrides + 1):                         "group_overrides",
			`"max_in_flight_per_group": 10001`:                           "max_in_flight_per_group",
			`"group_overrides": {"a": {"max_in_flight": -1}}`:            `group_overrides["a"].max_in_flight`,
			`"group_overrides": {"a": {"max_claims_per_second": "NaN"}}`: `group_overrides["a"].max_claims_per_second`,
			`"group_overrides": {"\u0000": {}}`:                          "group_overrides",
		} {
			c.refuses("INVALID_ARGUMENT queue."+field, "admin", "UpdateQueue", update, settings)
		}
		require.Equal(t, q, c.call("observer", "GetQueue", `{$q}`).at("queue"))

		q = c.call("admin", "UpdateQueue", `{"queue": {$q}, "reset_settings": ["group_overrides"]}`).at("queue")
		require.Empty(t, q.at("groupOverrides").value)
	})
}

func TestGroups_ListQueuesFitsOverridesInAResponse(t *testing.T) {
	h, overrides := serve(t), map[string]*queueboxv1.GroupLimit{}
	for i := range api.MaxGroupOverrides {
		overrides[fmt.Sprintf("%0255d", i)] = &queueboxv1.GroupLimit{MaxInFlight: 1}
	}
	const queues = 17 // more than the 4 MiB that the client accepts
	for i := range queues {
		_, err := h.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: strconv.Itoa(i), GroupOverrides: overrides}})
		require.NoError(t, err)
	}
	listed := 0
	for req := (&queueboxv1.ListQueuesRequest{}); listed == 0 || req.GetPageToken() != ""; {
		page, err := h.ListQueues(h.ctx(), req)
		require.NoError(t, err)
		require.NotEmpty(t, page.GetQueues())
		listed, req.PageToken = listed+len(page.GetQueues()), page.GetNextPageToken()
	}
	require.Equal(t, queues, listed)
}

// Rules: G4
func TestGroups_InvalidCombinationsStoreNothing(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		long := strings.Repeat("x", api.MaxNameBytes+1)
		for options, field := range map[string]string{
			`"group_key": "` + long + `"`:                                    "group_key",
			`"batch_key": "` + long + `"`:                                    "batch_key",
			`"after_batch": "` + long + `"`:                                  "after_batch",
			`"ordering_key": "\u001dg"`:                                      "ordering_key",
			`"batch_queue": "mine.home"`:                                     "batch_queue",
			`"batch_key": "b", "batch_queue": "mine.home "`:                  "batch_queue",
			`"after_batch": "b", "batch_key": "b"`:                           "after_batch",
			`"after_batch": "b", "ordering_key": "k"`:                        "after_batch",
			`"after_batch": "b", "expire_time": "2100-01-01T00:00:00Z"`:      "after_batch",
			`"require_success": true`:                                        "require_success",
			`"group_key": "g", "leave_group": true`:                          "leave_group",
			`"batch_key": "b", "leave_batch": true`:                          "leave_batch",
			`"ordering_key": "k", "replace_pending": true, "batch_key": "b"`: "batch_key",
			`"replace_pending": true`:                                        "replace_pending",
			`"max_delay_ms": 1`:                                              "max_delay_ms",

			`"ordering_key": "k", "replace_pending": true, "max_delay_ms": -1`:               "max_delay_ms",
			`"ordering_key": "k", "replace_pending": true, "max_delay_ms": 1, "delay_ms": 2`: "max_delay_ms",
		} {
			c.refuses("INVALID_ARGUMENT requests[1]."+field, "producer", "BatchEnqueue", `{"requests": [{$q}, {$q, %s}]}`, options)
		}
		c.refuses("BATCH_NOT_FOUND requests[1].after_batch", "producer", "BatchEnqueue", `{"requests": [
			{$q, "batch_key": "b", "batch_queue": "mine.home"}, {$q, "after_batch": "b"}
		]}`)
		c.refuses("PERMISSION_DENIED batch_queue", "producer", "Enqueue", `{$q, "batch_key": "b", "batch_queue": "other"}`)
		c.refuses("INVALID_ARGUMENT filter.batch_queue", "observer", "ListMessages", `{$q, "filter": {"batch_queue": "mine.home"}}`)
		require.Empty(t, c.call("observer", "ListQueues", `{}`).text("queues"))
	})
}

// Rules: G7
func TestGroups_OverridePausesOneGroup(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		q := c.call("admin", "CreateQueue", `{"queue": {$q, "group_overrides": {"a": {"paused": true}}}}`)
		require.JSONEq(t, `{"a": {"paused": true}}`, q.text("queue.groupOverrides"))
		c.call("producer", "BatchEnqueue", `{"requests": [{$q, "group_key": "a"}, {$q, "group_key": "b"}]}`)
		m, _ := c.take()
		require.Equal(t, "b", m.text("groupKey"))
		require.Equal(t, "EMPTY_REASON_NONE_READY", c.call("worker", "Claim", `{$q}`).text("emptyReason"))

		c.call("admin", "UpdateQueue", `{"queue": {$q}, "reset_settings": ["group_overrides"]}`)
		m, _ = c.take()
		require.Equal(t, "a", m.text("groupKey"))
	})
}

// Rules: DB1, DB2
func TestGroups_ReplacementIsReported(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		old := c.call("producer", "Enqueue", `{$q, "ordering_key": "k", "delay_ms": 3600000}`).text("messageId")
		const replace = `{$q, "ordering_key": "k", "replace_pending": true, "available_time": "2100-01-01T00:00:00Z", "max_delay_ms": 1}`
		c.refuses("PERMISSION_DENIED queue", "worker", "Enqueue", replace)
		latest := c.call("producer", "Enqueue", replace).text("messageId")
		got := c.call("producer", "WaitMessage", `{$q, "message_id": %q}`, old)
		require.Equal(t, []string{"MESSAGE_STATE_CANCELLED", latest}, []string{got.text("state"), got.text("replacedBy")})
		require.Equal(t, latest, c.call("observer", "GetMessage", `{$q, "message_id": %q}`, old).text("message.replacedBy"))
		m, _ := c.take()
		require.Equal(t, latest, m.text("messageId"), "max_delay_ms overrides the distant available_time")
	})
}

func TestGroups_RawEnqueueAcceptsFlowOptions(t *testing.T) {
	h := serve(t)
	require.Equal(t, "require_success", h.post(rawPath+"?after_batch=b&require_success=yes", "x").Field)
	for _, query := range []string{"group_key=g&batch_key=b&batch_queue=q", "after_batch=b&require_success=true", "ordering_key=k", "ordering_key=k&replace_pending=true&max_delay_ms=5"} {
		require.Equal(t, http.StatusOK, h.post(rawPath+"?"+query, "x").status, query)
	}
	ms, _, err := h.server.replica.Admin.ListMessages(h.ctx(), access.Caller{}, admin.ListRequest{Queue: "q"})
	require.NoError(t, err)
	require.Equal(t, "g", ms[3].GroupKey)
	require.Equal(t, storage.Flow{AfterBatch: "b", RequireSuccess: true}, ms[2].Flow)
	require.Equal(t, ms[0].Ref.Position, ms[1].Flow.ReplacedBy.Position)
	require.EqualValues(t, 5, ms[0].Flow.MaxDelayMillis)
}

// Rules: CP1, CP2, CP3
func TestGroups_CheckpointReachesTheNextAttempt(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		id := c.call("producer", "Enqueue", `{$q}`).text("messageId")
		_, claim := c.take()
		const save = `{%s, "checkpoint": %q, "checkpoint_sequence": %d, "progress": %q}`
		c.refuses("INVALID_ARGUMENT checkpoint", "worker", "Renew", save, claim, base64Of(strings.Repeat("x", storage.MaxCheckpointBytes+1)), 9, "")
		c.refuses("INVALID_ARGUMENT checkpoint_sequence", "worker", "Renew", save, claim, "", -1, "")
		c.refuses("INVALID_ARGUMENT progress", "worker", "Renew", save, claim, "", 9, strings.Repeat("x", storage.MaxProgressBytes+1))
		c.call("worker", "Renew", save, claim, base64Of("two"), 2, "2 of 3")
		c.call("worker", "Renew", save, claim, base64Of("one"), 1, "1 of 3")

		require.Equal(t, "2 of 3", c.call("producer", "WaitMessage", `{$q, "message_id": %q, "wait_ms": 1}`, id).text("progress"))
		seen := c.call("observer", "GetMessage", `{$q, "message_id": %q}`, id).at("message")
		require.Equal(t, []string{"2 of 3", ""}, []string{seen.text("progress"), seen.text("checkpoint")})
		require.Empty(t, c.call("observer", "ListMessages", `{$q}`).text("messages.0.checkpoint"))
		require.Equal(t, base64Of("two"), c.call("admin", "GetMessage", `{$q, "message_id": %q, "include_payload": true}`, id).text("message.checkpoint"))

		for _, step := range []struct{ saves, method, fields, want string }{
			{``, "Release", ``, "two"},
			{`, "checkpoint": "` + base64Of("three") + `"`, "Retry", `, "delay_ms": 0`, "three"},
			{`, "checkpoint": ""`, "Release", ``, ""},
		} {
			c.call("worker", "Renew", `{%s%s}`, claim, step.saves)
			c.call("worker", step.method, `{%s%s}`, claim, step.fields)
			_, failure := c.try("worker", "Renew", save, claim, base64Of("late"), 9, "late")
			require.NotEmpty(t, failure, "the claim has ended")
			var m jsonValue
			m, claim = c.take()
			require.Equal(t, base64Of(step.want), m.text("checkpoint"), step)
		}
	})
}

// Rules: CP1
func TestGroups_ClaimResponseAllowsForCheckpoints(t *testing.T) {
	h := serve(t)
	const n = 300 // their checkpoints exceed the 4 MiB that the client accepts
	h.enqueueMany(n)
	claim := func() []*queueboxv1.ClaimedMessage {
		out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: n, LeaseMs: 600_000, WaitMs: 20_000})
		require.NoError(t, err)
		require.NotEmpty(t, out.GetMessages())
		return out.GetMessages()
	}
	req := &queueboxv1.BatchSettleRequest{}
	for _, m := range claim() {
		_, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{
			Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Checkpoint: make([]byte, storage.MaxCheckpointBytes),
		})
		require.NoError(t, err)
		req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: &queueboxv1.ReleaseRequest{
			Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
		}}})
	}
	_, err := h.BatchSettle(h.ctx(), req)
	require.NoError(t, err)
	for left := n; left > 0; {
		ms := claim()
		require.Len(t, ms[0].GetMessage().GetCheckpoint(), storage.MaxCheckpointBytes)
		left -= len(ms)
	}
}
