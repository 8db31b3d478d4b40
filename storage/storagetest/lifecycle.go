package storagetest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// lifecycleTests covers Capabilities, Now and Ready.
func lifecycleTests() []testCase {
	return []testCase{
		{name: "ready_on_a_fresh_database", clocks: bothClocks, run: storageReady},
		{name: "capabilities_describe_the_database", clocks: settable, run: storageCapabilities, offline: true},
		{name: "now_returns_database_clock", clocks: settable, run: storageNow},
	}
}

func storageNow(t *testing.T, e *env) {
	for range 3 {
		e.advance(t, e.tick)
		now, err := e.store.Now(t.Context())
		require.NoError(t, err)
		sameTime(t, e.now, now, "Now")
	}
}

func storageReady(t *testing.T, e *env) {
	require.NoError(t, e.store.Ready(t.Context()))
	require.Equal(t, e.caps, e.store.Capabilities(), "capabilities must not change")
}

func storageCapabilities(t *testing.T, e *env) {
	require.NotEmpty(t, e.caps.Durability)
	require.NotEmpty(t, e.caps.Version)
}
