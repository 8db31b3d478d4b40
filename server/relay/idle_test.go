package relay

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func manyDestinations(n int) string {
	var config strings.Builder
	config.WriteString("destinations:\n")
	for i := range n {
		fmt.Fprintf(&config, "  d%d: {mem: {}}\n", i)
	}
	return config.String()
}

func TestIdle_DestinationsShareOnePoll(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, other *testReplica) {
		var calls atomic.Int64
		startReplica(t, intercept.Wrap(other.store.Store, func(_ context.Context, _ storeop.Op, call func() error) error {
			calls.Add(1)
			return call()
		}), manyDestinations(300))
		for i := range 30 {
			other.add(fmt.Sprint("d", i), storage.NewMessage{Delay: time.Hour})
		}
		advance(10 * time.Second)
		calls.Store(0)
		advance(time.Minute)
		require.Less(t, calls.Load(), int64(10*60))
	})
}

// Rules: W1
func TestIdle_QueuesFindTheMessagesOfOtherReplicas(t *testing.T) {
	for name, tt := range map[string]struct {
		fault faults.Fault
		delay time.Duration
	}{
		"ready":              {},
		"delayed":            {delay: 3 * time.Second},
		"shared poll fails":  {fault: faults.Fault{Refuse: true}},
		"shared poll stalls": {fault: faults.Fault{Hang: true}},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, manyDestinations(10), func(t *testing.T, r *testReplica) {
				other := startReplica(t, r.store.Store, ``)
				other.add("d0", storage.NewMessage{Delay: time.Hour})
				advance(time.Minute)
				r.store.Inject(faults.QuietQueues, tt.fault)
				advance(2 * time.Second)
				for i := range 5 {
					other.add(fmt.Sprint("d", i), storage.NewMessage{Delay: tt.delay})
					advance(max(tt.delay, time.Second) - 100*time.Millisecond)
					require.Len(t, r.deliveries(), i+1)
				}
			})
		})
	}
}

func TestIdle_QueueFindsADelayThatEndsBeforeItsOwn(t *testing.T) {
	withRelay(t, manyDestinations(10), func(t *testing.T, r *testReplica) {
		other := startReplica(t, r.store.Store, ``)
		advance(time.Minute + 2*time.Second)
		r.add("d0", storage.NewMessage{Delay: time.Hour})
		other.add("d0", storage.NewMessage{Delay: 3 * time.Second})
		advance(3 * time.Second)
		require.Len(t, r.deliveries(), 1)
	})
}
