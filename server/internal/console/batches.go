package console

import (
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
)

// batchCard shows a batch to which a message belongs, or for which it waits.
type batchCard struct {
	Title string
	Ref   storage.BatchRef
	// Record is nil if the batch has been deleted, or if the user has no role on its home queue.
	Record *storage.Batch
	// Queues lists the queues in which to look for members.
	Queues []diagnosis.BatchQueue
	// Actions holds the repairs that the user may make. Those that lose nothing come first.
	Actions []action
}

// Finished returns the number of members that are completed, dead or cancelled.
func (b batchCard) Finished() int64 {
	return b.Record.Outcome.Completed + b.Record.Outcome.Dead + b.Record.Outcome.Cancelled
}

// Total returns the number of members.
func (b batchCard) Total() int64 { return b.Finished() + b.Record.Unfinished }

// batchCards returns the batches of m, a message of the request's queue.
func (c *console) batchCards(r *request, m *storage.Message) ([]batchCard, error) {
	var cards []batchCard
	if m.Flow.AfterBatch != "" {
		cards = append(cards, batchCard{Title: "Callback of batch", Ref: storage.BatchRef{Queue: r.Queue, Key: m.Flow.AfterBatch}})
	}
	if m.Flow.Batch.Key != "" {
		cards = append(cards, batchCard{Title: "Member of batch", Ref: m.Flow.Batch})
	}
	for i := range cards {
		if err := c.fillBatchCard(r, &cards[i]); err != nil {
			return nil, err
		}
	}
	return cards, nil
}

func (c *console) fillBatchCard(r *request, card *batchCard) error {
	card.Queues = []diagnosis.BatchQueue{{Name: r.Queue}}
	if !r.caller.Principal.Allows(auth.Observer, card.Ref.Queue) {
		return nil
	}
	record, err := c.Admin.GetBatch(r.ctx, r.caller, card.Ref.Queue, card.Ref.Key)
	if err != nil {
		if reason := api.AsError(err).Reason; reason == api.ReasonBatchNotFound || reason == api.ReasonQueueNotFound {
			return nil
		}
		return err
	}
	card.Record = &record
	card.Queues, err = c.Diagnoser.BatchQueues(r.ctx, r.caller, card.Ref, &record)
	card.Actions = r.batchActions(card)
	return err
}

func (r *request) batchActions(card *batchCard) (actions []action) {
	ref, b := card.Ref, card.Record
	for _, q := range card.Queues {
		if q.CanRedrive && r.CanOperate(q.Name) {
			preview := link("/bulk/preview", "queue", q.Name, "op", "redrive", "status", "dead", "batch", ref.Key, "batch_queue", ref.Queue)
			actions = append(actions, action{Label: "Redrive dead members in " + q.Name, URL: preview, Post: true})
		}
	}
	if !r.caller.Principal.Allows(auth.Producer, ref.Queue) {
		return actions
	}
	if b.Callbacks > 0 && b.Outcome.Dead+b.Outcome.Cancelled > 0 && !b.Accepted && !b.Cancelled {
		actions = append(actions, action{Label: "Accept failures", URL: link("/batch/accept-failures", "queue", ref.Queue, "batch", ref.Key)})
	}
	if b.Callbacks+b.Unfinished > 0 {
		actions = append(actions, action{Label: "Cancel batch", URL: link("/batch/cancel", "queue", ref.Queue, "batch", ref.Key)})
	}
	return actions
}

// confirmBatch returns the page that asks whether to cancel a batch or else to accept its failures.
func (c *console) confirmBatch(cancel bool) func(*request) error {
	return func(r *request) error {
		record, err := c.Admin.GetBatch(r.ctx, r.caller, r.Queue, r.Param("batch"))
		if err != nil {
			return err
		}
		return c.show(r, "batch", struct {
			Record storage.Batch
			Cancel bool
		}{Record: record, Cancel: cancel})
	}
}

func (c *console) acceptBatchFailures(r *request) error {
	if _, err := c.Admin.AcceptBatchFailures(r.ctx, r.caller, r.Queue, r.Param("batch")); err != nil {
		return err
	}
	return c.finish(r, r.Queue, link("/queue", "queue", r.Queue, "done", "batch-failures-accepted"))
}

func (c *console) cancelBatch(r *request) error {
	var res admin.CancelBatchResult
	for more := true; more; more = res.ResumeToken != "" {
		var err error
		if res, err = c.Admin.CancelBatch(r.ctx, r.caller, r.Queue, r.Param("batch"), res.ResumeToken); err != nil {
			return err
		}
	}
	done := "batch-cancelled"
	if len(res.SkippedQueues) > 0 {
		done = "batch-partly-cancelled"
	}
	return c.finish(r, r.Queue, link("/queue", "queue", r.Queue, "done", done))
}
