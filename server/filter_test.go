package server

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestFilter_EmptyFilterConditionsAreRefused(t *testing.T) {
	t.Parallel()
	h := serve(t)
	h.addDead(1)
	for _, rpc := range []string{"List", "Count", "Export", "Redrive", "Reschedule", "Replay", "Cancel", "Purge"} {
		for _, tt := range []struct{ condition, field string }{
			{`"ordering_key": ""`, "ordering_key"},
			{`"group_key": ""`, "group_key"},
			{`"groupKey": null`, "group_key"},
			{`"error_contains": ""`, "error_contains"},
			{`"worker_id": ""`, "worker_id"},
			{`"states": []`, "states"},
			{`"dead_reasons": [ ]`, "dead_reasons"},
			{`"reason_codes": []`, "reason_codes"},
			{`"reason_codes": ["R", ""]`, "reason_codes[1]"},
			{`"message_ids": []`, "message_ids"},
			{`"message_ids" : null`, "message_ids"},
			{`"message_ids": [""]`, "message_ids[0]"},
			{`"attributes": {}`, "attributes"},
			{`"max_create_time": null`, "max_create_time"},
			{`"max_create_time": "1999-01-01T00:00:00Z"`, "min_create_time"},
			{`"max_finish_time": null`, "max_finish_time"},
			{`"statuses": []`, "statuses"},
			{`"statuses": [0]`, "statuses[0]"},
			{`"task": ""`, "task"},
			{`"task": "a", "attributes": {"queuebox-task": "b"}`, "task"},
			{`"error_group": ""`, "error_group"},
			{`"error_group": "timeout"`, "error_group"},
			{`"payload_contains": ""`, "payload_contains"},
			{`"search": " "`, "search"},
			{`"search_payload": true`, "search"},
		} {
			got := h.post("/queuebox.v1.AdminService/"+rpc+"Messages",
				`{"queue": "q", "filter": {"min_create_time": "2000-01-01T00:00:00Z", `+tt.condition+`}}`)
			require.Equal(t, "INVALID_ARGUMENT filter."+tt.field, got.Reason+" "+got.Field, "%s %s", rpc, tt.condition)
		}
	}
	_, err := h.PurgeMessages(h.ctx(), &queueboxv1.PurgeMessagesRequest{
		Queue: "q", Filter: &queueboxv1.MessageFilter{States: allDead.GetStates(), GroupKey: new("")},
	})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	require.ErrorContains(t, err, "filter.group_key: is empty")

	// Binary protobuf does not transmit the empty list.
	_, err = h.PurgeMessages(h.ctx(), &queueboxv1.PurgeMessagesRequest{
		Queue: "q", Filter: &queueboxv1.MessageFilter{States: allDead.GetStates(), MessageIds: []string{}},
	})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	require.ErrorContains(t, err, "set all")
	require.EqualValues(t, 1, h.redrive(&queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: allDead, All: true}).GetMessageCount())
}

func TestFilter_ContradictoryConditionsAreRefused(t *testing.T) {
	t.Parallel()
	h := serve(t)
	h.addDead(1)
	for _, tt := range []struct{ rpc, request, field string }{
		{"ListMessages", `"filter": {"states": ["MESSAGE_STATE_DEAD"], "statuses": ["MESSAGE_STATUS_READY"]}`, "filter.statuses[0]"},
		{"CountMessages", `"filter": {"statuses": ["MESSAGE_STATUS_RETRYING"], "dead_reasons": ["DEAD_REASON_EXPIRED"]}`, "filter.dead_reasons"},
		{"ListErrorGroups", `"filter": {"statuses": ["MESSAGE_STATUS_COMPLETED"]}`, "filter.statuses[0]"},
		{"RescheduleMessages", `"filter": {"min_finish_time": "2000-01-01T00:00:00Z"}`, "filter.min_finish_time"},
		{"ReplayMessages", `"filter": {"error_group": "0123456789abcdef"}`, "filter.error_group"},
		{"CancelMessages", `"filter": {"states": ["MESSAGE_STATE_DEAD"]}, "all": true`, "filter.states[0]"},
		{"PurgeMessages", `"filter": {"statuses": ["MESSAGE_STATUS_RUNNING"]}, "all": true`, "filter.statuses[0]"},
		{"PurgeMessages", `"filter": {"task": "mail"}, "all": true`, "all"},
	} {
		got := h.post("/queuebox.v1.AdminService/"+tt.rpc, `{"queue": "q", `+tt.request+`}`)
		require.Equal(t, "INVALID_ARGUMENT "+tt.field, got.Reason+" "+got.Field, "%s %s", tt.rpc, tt.request)
	}
}
