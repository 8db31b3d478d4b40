package maintenance

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
)

func TestStartup_JobsShareOneConnectionAtStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			running, calls atomic.Int32
			wg             sync.WaitGroup
		)
		slow := intercept.Wrap(nil, func(_ context.Context, op storeop.Op, _ func() error) error {
			calls.Add(1)
			assert.EqualValues(t, 1, running.Add(1), "%v overlaps another call", op)
			defer running.Add(-1)
			time.Sleep(time.Millisecond)
			return nil
		})
		r := newRunner(slow, &recordingWaker{}, 0)
		t.Cleanup(wg.Wait)
		wg.Go(func() { r.Run(t.Context()) })
		time.Sleep(maxTurn / 2)
		require.Greater(t, calls.Load(), int32(2))
	})
}
