package diagnosis

import (
	"context"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// findRefused sets d.refused if the queue, which need not exist, has refused messages.
func (dg *Diagnoser) findRefused(ctx context.Context, d *diagnosis) error {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	oldest, err := dg.db.ListIncoming(call, storage.IncomingFilter{Queue: d.queue.Name, Refused: true, Limit: 1})
	if err != nil || len(oldest) == 0 {
		return err
	}
	counts, err := dg.catalog.Refused.Get(ctx, struct{}{}, false)
	number := "at least 1 message" // the counts cover a limited number of queues
	if n := counts[d.queue.Name]; n > 0 {
		number = english.Plural(int(n), "message", "")
	}
	f := QueueFinding{Cause: api.CauseRefusedMessages, Problem: true, Command: d.command("refused retry --all")}
	advice := "Fix the cause and retry, or discard the messages."
	if d.queue.ID == 0 {
		f.Command = d.command("queues create")
		advice = "Create the queue, which retries the messages, or discard them."
	}
	f.Description = fmt.Sprintf("The server refused %s from client transactions. The reason for the oldest is %s. %s", number, quoteText(oldest[0].Refusal, 300), advice)
	d.refused = f
	return err
}

// explainMissing explains a queue that does not exist. It fails unless the queue has a disabled
// stage, or messages that are refused or await ingestion.
func (dg *Diagnoser) explainMissing(ctx context.Context, queue string) (QueueExplanation, error) {
	d := diagnosis{queue: storage.Queue{Name: queue}}
	if err := dg.findIncoming(ctx, &d); err != nil {
		return QueueExplanation{}, err
	}
	if err := dg.findRefused(ctx, &d); err != nil {
		return QueueExplanation{}, err
	}
	s, _ := dg.currentShared(ctx) // without the faults, the answer is that the queue is missing
	faults := dg.currentFaults(&s)
	d.faults = slices.Concat(faults[queue], faults[""])
	if !d.refused.Problem && !d.hasIncoming() && !d.hasFault(api.CauseStageDisabled) { // a stage may be unable to create its queue
		return QueueExplanation{}, api.QueueNotFound(queue)
	}
	err := dg.db.Clock.Fill(ctx, &d.Now)
	d.explainStorage()
	d.explainFaults(queue)
	if d.refused.Problem {
		d.problems = append(d.problems, d.refused)
	}
	if d.hasIncoming() {
		d.explainIncoming()
	}
	return d.explanation(), err
}
