package schema

import (
	"context"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
)

// Migrate calls step until the database is up to date, and returns the old and new versions. Each
// call of step must make a new plan and run it.
//
// A schema change that waits for a table lock blocks every later statement on that table. step must
// therefore use a short lock timeout. The lockFailed function recognizes the error for that
// timeout. After such an error, Migrate retries the step until ctx ends.
func Migrate(ctx context.Context, log *slog.Logger, lockFailed func(error) bool, step func() (Plan, error)) (from, to int64, err error) {
	for range (retry.Policy{Delay: time.Second, MaxDelay: 5 * time.Second}).Attempts(ctx) {
		for more := true; more; {
			var p Plan
			p, err = step()
			if to == 0 {
				from, to = p.From, p.To
			}
			more = err == nil && p.Upgrades()
		}
		if err == nil || !lockFailed(err) {
			break
		}
		log.WarnContext(ctx, "migration is waiting for a table lock; retrying",
			"hint", "end long transactions and backups that use QueueBox tables, or wait for them")
	}
	return from, to, err
}
