package mssql

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

// The server looks for earlier incoming rows before every enqueue with an ordering key. Normally
// there are none, and the enqueue's own transaction is the only one. The search never commits,
// because it would leave the keys that it had to create in order to lock them.
//
// Rules: O10
func TestIncoming_ListingByKeyCommitsNothing(t *testing.T) {
	underKeyLock := []string{"incoming_key_probe", "begin", "key_ids", "key_try_lock", "incoming_by_key", "rollback"}
	for name, c := range map[string]struct {
		probe faketds.Response
		want  []string
	}{
		"no row":      {rows([]string{"id"}), []string{"incoming_key_probe"}},
		"waiting row": {rows([]string{"id"}, []any{int64(1)}), underKeyLock},
		"locked row":  {failing(errLockTimeout, "time out"), underKeyLock},
	} {
		t.Run(name, func(t *testing.T) {
			store, x := openScripted(t, map[string]func(faketds.Request) faketds.Response{
				"incoming_key_probe": always(c.probe),
				"key_ids":            always(rows([]string{"key_id", "queue_id", "name"}, []any{int64(3), int64(7), []byte("k")})),
				"key_try_lock":       always(rows([]string{"key_id"}, []any{int64(3)})),
			})
			keys := []storage.OrderingKey{{Queue: "q", QueueID: 7, Name: "k"}}
			_, err := store.ListIncoming(t.Context(), storage.IncomingFilter{Keys: keys, Limit: 1})
			require.NoError(t, err)
			require.Equal(t, c.want, x.roundTrips())
		})
	}
}
