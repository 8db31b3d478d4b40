package mssql

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

func TestCounters_OpenRepairsCountersOrNamesTheStatement(t *testing.T) {
	const repair = "DBCC CHECKIDENT ('queuebox.incoming', RESEED);"
	for _, allowed := range []bool{true, false} {
		s := faketds.Start(t, func(r faketds.Request) faketds.Response {
			switch {
			case strings.Contains(r.Text, "sys.identity_columns"):
				return rows([]string{"name", "repair"}, []any{"queuebox.incoming", repair})
			case strings.Contains(r.Text, repair) && !allowed:
				return failing(2557, "no permission")
			}
			return withStartupChecks(nil)(r)
		})
		store, err := Open(t.Context(), Config{URL: s.URL()})
		if allowed {
			require.NoError(t, err)
			require.NoError(t, store.Close())
		} else {
			require.ErrorIs(t, err, storage.ErrSchema)
			require.ErrorContains(t, err, repair)
		}
		require.Positive(t, index(s.Requests(), repair))
	}
}
