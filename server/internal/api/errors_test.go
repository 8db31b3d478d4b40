package api

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrors_OfInternalPackagesAreClassified(t *testing.T) {
	for err, reason := range map[error]Reason{
		ErrWaiterLimit:   ReasonOverloaded,
		ErrLaneFull:      ReasonOverloaded,
		ErrClaimIDReused: ReasonClaimIDReused,
	} {
		require.Equal(t, reason, AsError(fmt.Errorf("claim: %w", err)).Reason, err)
	}
}
