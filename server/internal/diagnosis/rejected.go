package diagnosis

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// KeepsRejected reports whether a source of this replica keeps its rejected events in the queue.
func (dg *Diagnoser) keepsRejected(queue string) bool {
	fed, ok := strings.CutSuffix(queue, api.RejectedSuffix)
	return ok && dg.HasSource != nil && dg.HasSource(fed)
}

// findRejected describes the rejected events of a source's queue, or of the queue that keeps them.
// It reads the database, so all replicas agree, even after a restart.
func (dg *Diagnoser) findRejected(ctx context.Context, d *diagnosis) error {
	fed := diagnosis{queue: storage.Queue{Name: d.queue.Name}}
	if d.keepsRejected = dg.keepsRejected(d.queue.Name); d.keepsRejected {
		fed.queue.Name = strings.TrimSuffix(d.queue.Name, api.RejectedSuffix)
	} else if !dg.keepsRejected(d.queue.Name + api.RejectedSuffix) {
		return nil
	}

	q, found, err := dg.catalog.Find(ctx, fed.queue.Name+api.RejectedSuffix)
	if !found {
		return err
	}

	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	unresolved := []storage.State{storage.StatePending, storage.StateProcessing, storage.StateDead}
	page, err := dg.db.ListMessages(call, storage.ListMessagesParams{QueueID: q.ID, States: unresolved, Limit: 1})
	ms := page.Messages
	if len(ms) == 0 {
		return err
	}

	st, err := dg.catalog.Counts.Stats(ctx, q.ID)
	kept := english.Plural(int(max(1, st.Live()+st.Dead)), "rejected event", "")
	if st.Estimated&^storage.SetOf(storage.StatusCompleted) != 0 {
		kept = "about " + kept
	}

	m := &ms[0]
	d.rejected = QueueFinding{Cause: api.CauseSourceRejecting, Problem: true, Command: fed.command("relay replay"), Description: fmt.Sprintf(
		"Queue %q keeps %s. Source %.64q could not process the newest: %s. Correct the source, reload it and replay the events, or have an admin purge them.",
		q.Name, kept, m.Attributes["source"],
		quoteText(cmp.Or(m.ReasonCode, m.Attributes["reason"])+": "+cmp.Or(m.LastError, m.Attributes["error"]), 300))}
	return err
}
