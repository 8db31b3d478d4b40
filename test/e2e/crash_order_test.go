package e2e

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// crashKey returns a random ordering key, or "" for a third of the messages. It uses few keys so
// that all of them are contended.
func crashKey(rnd *rand.Rand) string {
	if rnd.IntN(3) == 0 {
		return ""
	}
	return fmt.Sprint("key ", rnd.IntN(6))
}

// checkOrder uses the audit log to verify that no message was claimed before its predecessors in
// the same ordering key had finished (O1, O5).
func checkOrder(t *testing.T, db *Database) {
	t.Helper()
	if !db.audited() {
		return
	}
	query := db.SQL(t, map[string]string{
		EngineSQLite: `SELECT ordering_key, idempotency_key, finish_time FROM completed WHERE ordering_key <> '' ORDER BY ordering_key, id`,
		EnginePostgres: `SELECT ordering_key, idempotency_key, floor(extract(epoch FROM finish_time) * 1000)::bigint FROM queuebox.completed
			WHERE ordering_key IS NOT NULL ORDER BY ordering_key, position`,
		EngineMySQL: `SELECT ordering_key, idempotency_key, timestampdiff(MICROSECOND, '1970-01-01', finish_time) DIV 1000 FROM completed
			WHERE ordering_key <> '' ORDER BY ordering_key, id`,
	})
	rows, err := db.Open(t).QueryContext(t.Context(), query)
	require.NoError(t, err)
	defer func() { _ = rows.Close() }()
	log := history(t, db)
	keys, claims := map[string]int64{}, 0 // keys maps each ordering key to its latest finish time so far
	last := map[string]string{}           // ordering key -> idempotency key of the message that finished last
	for rows.Next() {
		var (
			key, name string
			finish    int64
		)
		require.NoError(t, rows.Scan(&key, &name, &finish))
		for _, c := range log[name] {
			if c.state != 1 || c.token == c.before {
				continue // not a claim
			}
			claims++
			if early := keys[key] - c.at; early > 5 {
				t.Errorf("O1 O5: %s of %s was claimed %d ms before its predecessor %s finished\n%+v\n%+v", name, key, early, last[key], log[last[key]], log[name])
			}
		}
		if finish > keys[key] {
			keys[key], last[key] = finish, name
		}
	}
	require.NoError(t, rows.Err())
	t.Logf("checked the order of %d claims on %d keys", claims, len(keys))
	require.NotZero(t, claims)
}
