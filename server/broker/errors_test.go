package broker

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/broker/batch"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
)

func TestErrorsOfInternalPackagesAreClassified(t *testing.T) {
	for err, reason := range map[error]Reason{
		dispatch.ErrTooManyWaiters: ReasonTooManyWaiters,
		batch.ErrLaneFull:          ReasonTooManyWaiters,
		dispatch.ErrClaimIDReused:  ReasonClaimIDReused,
	} {
		require.Equal(t, reason, AsError(fmt.Errorf("claim: %w", err)).Reason, err)
	}
}
