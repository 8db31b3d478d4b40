package grpcapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// The gRPC status code of each error reason must match the one documented in message.proto and
// docs/reference/errors.md.
func TestStatus_EveryReasonIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/errors.md")
	require.NoError(t, err)
	rows := map[string]string{}
	for _, m := range regexp.MustCompile("(?m)^\\| `([A-Z_]+)` \\| `([A-Z_]+)` \\|").FindAllStringSubmatch(string(page), -1) {
		rows[m[1]] = m[2]
	}
	comments, err := os.ReadFile("../../../proto/queuebox/v1/message.proto")
	require.NoError(t, err)
	for n := range queueboxv1.ErrorReason_name {
		r := api.Reason(strings.TrimPrefix(queueboxv1.ErrorReason(n).String(), "ERROR_REASON_"))
		if n == 0 {
			continue
		}
		name, code := string(r), upperSnake(codeOf(r))
		require.Equal(t, code, rows[name], "docs/reference/errors.md, %s", name)
		delete(rows, name)
		require.Regexp(t, `// `+code+`\. (?:.*\n)(?:\s*//.*\n)*\s*ERROR_REASON_`+name+` =`, string(comments))
		retries := codeOf(r) == codes.Unavailable || codeOf(r) == codes.ResourceExhausted
		require.Equal(t, retries, r.RetryDelay() > 0, "%s: RetryInfo", name)
	}
	require.Empty(t, rows, "docs/reference/errors.md lists reasons that the API does not define")
}

func upperSnake(c codes.Code) string {
	return strings.ToUpper(regexp.MustCompile(`([a-z])([A-Z])`).ReplaceAllString(c.String(), "${1}_${2}"))
}

func TestStatus_StorageErrorsAreMapped(t *testing.T) {
	m := &errorMapper{log: slog.New(slog.DiscardHandler), newID: func() string { return "id-1" }}
	for _, tc := range []struct {
		err    error
		code   codes.Code
		reason string
		meta   map[string]string
	}{
		{storage.ErrUnavailable, codes.Unavailable, "STORAGE_UNAVAILABLE", nil},
		{storage.ErrOutcomeUnknown, codes.Unavailable, "STORAGE_UNAVAILABLE", map[string]string{"outcome": "unknown"}},
		{storage.ErrSchema, codes.Unavailable, "STORAGE_UNAVAILABLE", nil},
		{storage.ErrQueueNotFound, codes.NotFound, "QUEUE_NOT_FOUND", nil},
		{storage.ErrQueueNotEmpty, codes.FailedPrecondition, "QUEUE_NOT_EMPTY", nil},
		{storage.ErrQueueExists, codes.AlreadyExists, "QUEUE_EXISTS", nil},
		{storage.ErrQueueLimit, codes.ResourceExhausted, "QUEUE_LIMIT", nil},
		{storage.ErrVersionMismatch, codes.Aborted, "ETAG_MISMATCH", nil},
		{storage.ErrMessageNotFound, codes.NotFound, "MESSAGE_NOT_FOUND", nil},
		{errors.New("a defect"), codes.Internal, "INTERNAL", map[string]string{"error_id": "id-1"}},
	} {
		t.Run(tc.err.Error(), func(t *testing.T) {
			wrapped := fmt.Errorf("settle: %w: driver says secret", tc.err)
			st := status.Convert(m.status(t.Context(), wrapped))
			info := st.Details()[0].(*errdetails.ErrorInfo)
			_, hasRetry := st.Details()[len(st.Details())-1].(*errdetails.RetryInfo)
			require.Equal(t, tc.code, st.Code())
			require.Equal(t, tc.reason, info.GetReason())
			require.NotContains(t, m.status(t.Context(), wrapped).Error(), "secret")
			require.Equal(t, tc.meta, info.GetMetadata())
			require.Equal(t, tc.code == codes.Unavailable || tc.code == codes.ResourceExhausted, hasRetry)
			item := (&itemErrors{mapper: m}).convert(t.Context(), wrapped)
			require.Equal(t, int32(tc.code), item.GetCode())
			require.Equal(t, "ERROR_REASON_"+tc.reason, item.GetReason().String())
			require.Equal(t, tc.meta, item.GetMetadata())
		})
	}
}

func TestStatus_ContextErrorTakesPrecedence(t *testing.T) {
	m := &errorMapper{log: slog.New(slog.DiscardHandler), newID: randomID}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Equal(t, codes.Canceled, status.Code(m.status(ctx, storage.ErrUnavailable)))
	ctx, cancel = context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	require.Equal(t, codes.DeadlineExceeded, status.Code(m.status(ctx, storage.ErrOutcomeUnknown)))
}
