package diagnosis

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// findLaggingKey sets d.lagging if an ordering key advances, but long after its messages were due. The
// other rules miss that, because each head's ready time is that of its promotion.
func (dg *Diagnoser) findLaggingKey(ctx context.Context, d *diagnosis) {
	var (
		worst storage.BlockedKey
		lag   time.Duration
	)
	for _, k := range d.Keys {
		if behind := k.Lag(d.Now); behind > lag {
			worst = k
			lag = behind
		}
	}
	if lag <= NormalWait || d.queue.Paused {
		return
	}

	count := ""
	if st, err := dg.catalog.Counts.Recount(ctx, d.queue); err == nil { // a backlog may be too large to count
		about := ""
		if st.Estimated.Has(storage.StatusBlocked) {
			about = "about "
		}
		count = fmt.Sprintf(" The queue has %s%s.", about, english.Plural(int(st.Blocked), "blocked message", ""))
	}

	d.lagging = QueueFinding{
		Cause:   api.CauseWorkersBusy,
		Problem: lag > normalBurst,
		Command: d.command("messages list --state=pending --ordering-key=" + api.ShellQuote(worst.Name)),
		Description: fmt.Sprintf("The next message of ordering key %q has been due for %v.%s "+
			"A key runs one message at a time. If it does not catch up, check the limits, speed up the handler or use finer keys.", worst.Name, d.since(worst.NextReadyTime), count),
	}
}
