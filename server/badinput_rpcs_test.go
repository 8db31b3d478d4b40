package server

import (
	"fmt"
	"strings"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// callWithJSON calls the named RPC with the given JSON fields, in which $id and $token stand for
// those of the claimed message.
func callWithJSON(rpc, fields string) func(*harness, *queueboxv1.ClaimedMessage) error {
	return func(h *harness, m *queueboxv1.ClaimedMessage) error {
		text := strings.NewReplacer("$id", m.GetMessage().GetMessageId(), "$token", m.GetClaimToken()).Replace("{" + fields + "}")
		for _, service := range []string{"ProducerService", "WorkerService", "AdminService"} {
			d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("queuebox.v1." + service + "." + rpc))
			if method, ok := d.(protoreflect.MethodDescriptor); ok {
				req := dynamicpb.NewMessage(method.Input())
				require.NoError(h.t, protojson.Unmarshal([]byte(text), req))
				return h.conn.Invoke(h.ctx(), "/queuebox.v1."+service+"/"+rpc, req, dynamicpb.NewMessage(method.Output()))
			}
		}
		return fmt.Errorf("no RPC is named %s", rpc)
	}
}

// badInputsOfManyRPCs returns invalid requests as JSON, so that one case can serve several RPCs.
func badInputsOfManyRPCs() (all []badInput) {
	add := func(rpcs, fields string, code codes.Code, reason, field string) {
		for rpc := range strings.FieldsSeq(rpcs) {
			all = append(all, badInput{fmt.Sprintf("%s %.70s", rpc, fields), callWithJSON(rpc, fields), code, reason, field})
		}
	}
	bad := func(rpcs, fields, field string) { add(rpcs, fields, codes.InvalidArgument, invalid, field) }
	const (
		withToken = "Renew Complete Retry DeadLetter Release"
		withID    = "GetMessage Cancel RevokeClaim ExplainMessage"
		bulk      = "RedriveMessages PurgeMessages"
		claim     = `"queue": "q", "message_id": "$id", "claim_token": "$token", `
		someDead  = `"queue": "q", "filter": {"worker_id": "w"}, `
	)
	badNames := []string{`"a\u0000b"`, `"` + strings.Repeat("é", 128) + `"`}
	for _, name := range append(badNames, `""`) {
		queue := `"queue": ` + name
		bad("Enqueue Claim GetQueue GetQueueStats PauseQueue ListMessages GetTransactionSql ReplayRejectedEvents", queue, "queue")
		bad(withToken, queue+`, "message_id": "$id", "claim_token": "$token"`, "queue")
		bad(withID, queue+`, "message_id": "$id"`, "queue")
		bad(bulk, queue+`, "filter": {"worker_id": "w"}`, "queue")
		bad("BatchRenew", queue+`, "items": [{"message_id": "$id", "claim_token": "$token"}]`, "queue")
		bad("BatchEnqueue", `"requests": [{"queue": "q"}, {`+queue+`}]`, "requests[1].queue")
		bad("CreateQueue", `"queue": {`+queue+`}`, "queue.queue")
		bad("Cancel", `"queue": "q", "idempotency_key": `+name, "idempotency_key")
	}
	for _, name := range badNames {
		for _, field := range []string{"idempotency_key", "ordering_key", "content_type"} {
			bad("Enqueue", fmt.Sprintf(`"queue": "q", %q: %s`, field, name), field)
		}
		bad("Claim", `"queue": "q", "worker_id": `+name, "worker_id")
		bad("DeadLetter", claim+`"reason_code": `+name, "reason_code")
		bad("Retry", claim+`"reason_code": `+name, "reason_code")
	}
	bad("Retry", claim+`"reason_code": "result_dropped"`, "reason_code")
	bad("Retry", claim+`"reason_code": "unhandled"`, "reason_code")
	bad("Enqueue", `"queue": "q", "attributes": {"a\u0000": "b"}`, "attributes")
	bad("Cancel", `"queue": "q"`, "target")
	bad("RevokeClaim", `"queue": "q", "message_id": "$id"`, "claim_time")
	bad("CreateQueue", ``, "queue.queue")

	for _, id := range []string{"", "nonsense", "$token", "$id$id"} {
		bad(withToken, `"queue": "q", "claim_token": "$token", "message_id": "`+id+`"`, "message_id")
		bad(withID, `"queue": "q", "message_id": "`+id+`"`, "message_id")
	}
	for _, token := range []string{"nonsense", "$id", "$token$token", `a\u0000b`} {
		bad(withToken, `"queue": "q", "message_id": "$id", "claim_token": "`+token+`"`, "claim_token")
	}
	for _, n := range []string{"-1", "9223372036854775807"} {
		bad("Retry Release", claim+`"delay_ms": `+n, "delay_ms")
		add("Renew", claim+`"lease_ms": `+n, codes.InvalidArgument, "LEASE_OUT_OF_RANGE", "lease_ms")
	}
	for _, queue := range []string{"other", "none"} { // S8
		add("GetMessage Cancel ExplainMessage", `"queue": "`+queue+`", "message_id": "$id"`, codes.NotFound, "MESSAGE_NOT_FOUND", "")
		add("RevokeClaim", `"queue": "`+queue+`", "message_id": "$id", "claim_time": "2020-01-01T00:00:00Z"`, codes.NotFound, "MESSAGE_NOT_FOUND", "")
	}
	add("Cancel", `"queue": "q", "idempotency_key": "none"`, codes.NotFound, "MESSAGE_NOT_FOUND", "")
	add("GetQueue ResumeQueue", `"queue": "none"`, codes.NotFound, "QUEUE_NOT_FOUND", "")
	add(bulk, `"queue": "none", "filter": {"worker_id": "w"}`, codes.NotFound, "QUEUE_NOT_FOUND", "")

	for field, values := range map[string][]string{
		"default_lease_ms": {"-1"}, "min_lease_ms": {"-1"}, "max_lease_ms": {"-1", "604800001"}, "max_attempts": {"-1"},
		"completed_retention_ms": {"599999"}, "dead_retention_ms": {"-1"}, "max_in_flight": {"-1"}, "max_messages": {"-1"},
		"max_claims_per_second": {"-0.5", "1e7", `"NaN"`}, "ordering_mode": {"99"},
		"retry_policy.min_backoff_ms": {"-1"}, "retry_policy.max_backoff_ms": {"-1"},
		"retry_policy.multiplier": {"10.5", `"NaN"`}, "retry_policy.jitter": {"1.5", "-0.5"},
	} {
		for _, value := range values {
			outer, inner, nested := strings.Cut(field, ".")
			if nested {
				value = fmt.Sprintf(`{%q: %s}`, inner, value)
			}
			bad("CreateQueue", fmt.Sprintf(`"queue": {%q: %s, "queue": "new"}`, outer, value), "queue."+field)
			bad("UpdateQueue", fmt.Sprintf(`"queue": {%q: %s, "queue": "q"}`, outer, value), "queue."+field)
		}
	}

	bad("ListMessages ListRefusedMessages", `"queue": "q", "page_size": -1`, "page_size")
	bad("ListRefusedMessages", `"page_token": "nonsense"`, "page_token")
	for _, rpc := range []string{"RetryRefusedMessages", "DiscardRefusedMessages"} {
		bad(rpc, `"queue": "q", "all": true, "resume_token": "nonsense"`, "resume_token")
		bad(rpc, `"all": true`, "queue")
		bad(rpc, `"queue": "q"`, "idempotency_key")
		bad(rpc, `"queue": "q", "all": true, "idempotency_key": "k"`, "idempotency_key")
	}
	bad("ReplayRejectedEvents", `"queue": "q", "max_messages": -1`, "max_messages")
	bad("ReplayRejectedEvents", `"queue": "q"`, "queue") // no source uses it
	bad(bulk, someDead+`"max_messages": -1`, "max_messages")
	bad("RedriveMessages", someDead+`"max_attempts": -1`, "max_attempts")
	bad("RedriveMessages", someDead+`"spread_ms": -1`, "spread_ms")
	bad("RedriveMessages", someDead+`"spread_ms": 3153600000000`, "spread_ms") // a century
	bad(bulk, `"queue": "q"`, "filter")
	for _, tc := range [][3]string{
		{bulk, ``, "filter"},
		{bulk, `"states": [0]`, "filter.states[0]"},
		{bulk, `"states": ["MESSAGE_STATE_DEAD", 77]`, "filter.states[1]"},
		{bulk, `"dead_reasons": [77]`, "filter.dead_reasons[0]"},
		{bulk, `"message_ids": ["nonsense"]`, "filter.message_ids[0]"},
		{bulk, `"ordering_key": ` + badNames[1], "filter.ordering_key"},
		{"RedriveMessages", `"states": ["MESSAGE_STATE_CANCELLED"]`, "filter.states[0]"},
		{"RedriveMessages", `"states": ["MESSAGE_STATE_DEAD", "MESSAGE_STATE_PENDING"]`, "filter.states[1]"},
		{"PurgeMessages", `"states": ["MESSAGE_STATE_DEAD", "MESSAGE_STATE_PROCESSING"]`, "filter.states[1]"},
	} {
		bad(tc[0], `"queue": "q", "filter": {`+tc[1]+`}`, tc[2])
	}
	return all
}
