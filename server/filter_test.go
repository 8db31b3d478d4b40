package server

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestEmptyFilterConditionsAreRefused(t *testing.T) {
	t.Parallel()
	h := serve(t)
	h.addDead(1)
	for _, rpc := range []string{"List", "Redrive", "Reschedule", "Replay", "Purge"} {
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
	require.EqualValues(t, 1, h.redrive(&queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: allDead}).GetMessageCount())
}
