package ops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

func TestThrottle_ThrottledCallIsRetriedWithinTheTimeout(t *testing.T) {
	redrive := func(delay time.Duration) error {
		st, err := status.New(codes.ResourceExhausted, "limit").WithDetails(
			&errdetails.ErrorInfo{Reason: "PRINCIPAL_LIMIT"}, &errdetails.RetryInfo{RetryDelay: durationpb.New(delay)})
		require.NoError(t, err)
		h := &backlog{left: 20, after: func(call int) error {
			if call < 30 {
				return st.Err()
			}
			return nil
		}}
		return h.serve(t).run("redrive", "jobs", "--all-dead").err
	}
	require.NoError(t, redrive(time.Millisecond))
	requireFailure(t, redrive(time.Hour), "PRINCIPAL_LIMIT")
}
