package diagnosis

import (
	"context"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// findUnhandled looks for a message that waits because workers have no handler for it (S19). It
// searches the queue only after releases. The history may not show those yet, so it otherwise checks
// the next delayed message.
func (dg *Diagnoser) findUnhandled(ctx context.Context, d *diagnosis) error {
	p := storage.ListMessagesParams{
		QueueID:     d.queue.ID,
		States:      []storage.State{storage.StatePending},
		ReasonCodes: []string{api.CodeUnhandled},
		Limit:       1,
		Bounded:     true,
	}
	var searches []storage.ListMessagesParams
	if d.delayed {
		next := p
		next.Refs = []storage.Ref{d.NextDelayed.Ref}
		searches = append(searches, next)
	}
	if d.recent.Total().Released > 0 {
		searches = append(searches, p)
	}

	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	for i := 0; i < len(searches) && !d.unhandled.Problem; i++ {
		page, err := dg.db.ListMessages(call, searches[i])
		if err != nil {
			return err
		}
		if len(page.Messages) > 0 {
			d.describeUnhandled(&page.Messages[0])
		}
	}
	return nil
}

// describeUnhandled sets d.unhandled if m is unhandled.
func (d *diagnosis) describeUnhandled(m *storage.Message) {
	text, since, ok := api.Unhandled(m)
	if !ok {
		return
	}
	subject := "a message"
	if m.Task() != "" {
		subject = "task " + quoteText(m.Task(), 120)
	}
	id := wireid.Message(m.Ref)
	what := "Workers have no handler for " + subject
	advice := "Deploy a worker that handles it. After an hour, it uses attempts and becomes a dead letter."
	if strings.HasPrefix(m.WorkerID, api.RelayWorkerPrefix) {
		what = "The relay's configuration cannot handle a message"
		advice = "Correct the configuration or finish its rollout. After the stage's grace-period, the message becomes a dead letter."
	}
	d.unhandled = QueueFinding{
		Cause:       api.CauseRepeatedReleases,
		Problem:     true,
		MessageID:   id,
		Command:     d.command("messages list --state=pending --reason-code=" + api.CodeUnhandled),
		Description: fmt.Sprintf("%s. Message %s has been unhandled for %v.%s %s", what, id, d.since(since), naming("The error is", shortError(text)), advice),
	}
}
