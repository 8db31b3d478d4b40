package schema_test

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/schema"
)

// An upgrade must also repair the schema, for example after an old backup was restored. Only the
// plan that follows the upgrade can do that.
func TestMigrate_PlansAgainAfterUpgrade(t *testing.T) {
	plans := []schema.Plan{{From: 1, To: 2}, {From: 2, To: 2}}
	from, to, err := schema.Migrate(t.Context(), slog.New(slog.DiscardHandler), nil, func() (p schema.Plan, _ error) {
		p, plans = plans[0], plans[1:]
		return p, nil
	})
	require.NoError(t, err)
	require.Empty(t, plans)
	require.Equal(t, [2]int64{1, 2}, [2]int64{from, to})
}
