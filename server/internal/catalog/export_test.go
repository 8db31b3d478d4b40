package catalog

import (
	"time"

	"github.com/queuebox/queuebox/server/internal/store"
)

// Freeze keeps cached queues from expiring, so that a test cannot pass merely because a stale entry
// expired. Call it before the first lookup.
func (cat *Catalog) Freeze() {
	cat.byName = store.NewCache(time.Now, time.Hour, store.StatementTimeout, cat.load)
}
