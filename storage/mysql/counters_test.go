package mysql_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
)

func TestCounters_MessageIDsAreRepaired(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	last := enqueue(t, d.store, q.ID, 1)[0].Ref
	for _, step := range []struct {
		name   string
		action storage.Action
		repair func()
	}{
		{"startup", storage.ActionComplete, func() { open(t, d.config) }},
		{"migrate", storage.ActionDeadLetter, func() {
			_, _, err := mysql.Migrate(t.Context(), d.config)
			require.NoError(t, err)
		}},
		{"new connection", storage.ActionComplete, func() {
			d.disconnect(t)
			require.Eventually(t, func() bool { _, err := d.store.Now(t.Context()); return err == nil }, time.Minute, time.Millisecond)
		}},
	} {
		items := completions(claim(t, d.store, q.ID, 1, time.Hour))
		items[0].Action = step.action
		settle(t, d.store, items...)
		d.exec(t, "TRUNCATE TABLE message") // resets AUTO_INCREMENT, as copying the rows to new tables does
		step.repair()
		next := enqueue(t, d.store, q.ID, 1)[0].Ref
		require.Greater(t, next.Position, last.Position, step.name)
		require.Len(t, d.rows(t, "SELECT id FROM message"), 1)
		last = next
	}
}
