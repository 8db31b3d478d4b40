package grpcapi

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/share"
)

func TestResource_LargerPayloadsAllowAPrincipalFewerReads(t *testing.T) {
	for maxPayload, want := range map[int64]int{1 << 20: 3, 4 << 20: 3, 6 << 20: 2, 8 << 20: 1, 64 << 20: 1} {
		fill := func(pool *share.Pool, owner string) (n int) {
			for pool.TryAcquire(owner, 1) {
				n++
			}
			return n
		}
		shared := newShares(nil, nil, maxPayload).reads.pool
		require.Equal(t, want, fill(shared, "a"), maxPayload)
		require.Positive(t, fill(shared, "b"), maxPayload)
		require.Equal(t, maxReads, fill(newShares(nil, nil, maxPayload).reads.pool, share.Everyone), maxPayload)
	}
}
