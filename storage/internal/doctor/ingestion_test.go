package doctor_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

func TestIngestion_UnreadBacklogThatIsSlowToCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(ctx context.Context) ([]storage.Finding, error) {
			count := func() (int64, error) { return 10_000_000, retry.Sleep(ctx, 4*time.Second) }
			return doctor.CheckIngestion(ctx, count, count)
		}
		found := doctor.Run(t.Context(), []doctor.Check{{Name: "maintenance", Run: check}})
		require.Len(t, found, 1)
		require.Contains(t, found[0].Problem, "no server reads them: 10000000")
	})
}
