package schema_test

import (
	"context"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/schema"
)

// An idle replica reads the catalog's names only once a minute, or if their number changes.
func TestCheck_MonitorReadsNamesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := schema.Load(fstest.MapFS{"migrations/00001_schema.sql": {Data: []byte("CREATE TABLE a ();")}}, schema.Dialect{})
		require.NoError(t, err)
		complete := [][]string{{"version"}, {"table a"}}
		catalog := complete
		reads := 0
		q := func(ctx context.Context, _ string) ([][]string, error) {
			reads++
			return catalog, ctx.Err()
		}
		var m schema.Monitor
		check := func() error { return m.Check(t.Context(), s, q, int64(len(catalog))) }
		for range 150 {
			require.NoError(t, check())
			time.Sleep(time.Second)
		}
		require.Equal(t, 3, reads)

		catalog = complete[:1]
		require.ErrorIs(t, check(), storage.ErrSchema, "a dropped table")
		catalog = complete
		require.NoError(t, check())
		catalog = [][]string{{"version"}, {"table b"}}
		time.Sleep(time.Minute)
		require.ErrorIs(t, check(), storage.ErrSchema, "a renamed table")
	})
}
