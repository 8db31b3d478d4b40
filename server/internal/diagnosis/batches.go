package diagnosis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// A diagnosis reads the oldest checkedCallbacks callbacks, and checkedBatches of their batches. A
	// callback that is held does not leave, so it becomes one of the oldest.
	checkedCallbacks, checkedBatches = 100, 20
	// The search for a batch's failed members covers checkedQueues queues, and in each of them
	// checkedRows rows of the incoming table.
	checkedQueues, checkedRows = 10, 200
)

// awaited is a batch, as one of its waiting callbacks sees it.
type awaited struct {
	storage.Batch

	ref      storage.BatchRef
	callback storage.Ref
	strict   bool // the callback has require_success
	// cycle lists the quoted keys of the other batches through which this one waits for its own callback.
	cycle []string

	// deadIn and refusedIn name a queue in which a dead or a refused member was found.
	deadIn, refusedIn string
	uningested        bool
	// elsewhere names some queues, other than the home queue, that have had members.
	elsewhere []string
}

// held reports whether the callback will not run even when every member has finished.
func (b *awaited) held() bool {
	return b.Cancelled || len(b.cycle) > 0 || b.strict && !b.Accepted && b.Outcome.Dead+b.Outcome.Cancelled > 0
}

// readBatch returns the batch for which a callback in the named queue waits. It returns nil if the
// batch has been deleted in the meantime.
func (dg *Diagnoser) readBatch(ctx context.Context, queue string, callback *storage.Message, known nesting) (*awaited, error) {
	b := &awaited{
		ref:      storage.BatchRef{QueueID: callback.Ref.QueueID, Queue: queue, Key: callback.Flow.AfterBatch},
		callback: callback.Ref,
		strict:   callback.Flow.RequireSuccess,
	}
	var err error
	b.Batch, err = dg.broker.ReadBatch(ctx, b.ref)
	if errors.Is(err, storage.ErrBatchNotFound) {
		return nil, nil //nolint:nilnil // documented above
	}
	if err == nil && b.Unfinished > 0 {
		b.cycle, err = dg.findCycle(ctx, b.ref, callback.Flow.Batch, known)
	}
	return b, err
}

// findBatches reads the batches for which the queue's oldest callbacks wait.
func (dg *Diagnoser) findBatches(ctx context.Context, d *diagnosis) error {
	if len(d.Callbacks) == 0 {
		return nil
	}
	callbacks, err := dg.oldestCallbacks(ctx, d)
	if err != nil {
		return err
	}
	d.moreBatches = len(d.Callbacks) > checkedCallbacks || len(callbacks) > checkedBatches
	known := nesting{}
	for i := range min(len(callbacks), checkedBatches) {
		b, err := dg.readBatch(ctx, d.queue.Name, &callbacks[i], known)
		if err != nil {
			return err
		}
		if b != nil {
			d.batches = append(d.batches, b)
		}
	}
	if i := slices.IndexFunc(d.batches, (*awaited).held); i >= 0 {
		if err := dg.findDeadMember(ctx, d.batches[i]); err != nil {
			return err
		}
	}
	if i := slices.IndexFunc(d.batches, func(b *awaited) bool { return !b.held() }); i >= 0 {
		dg.findOtherQueues(ctx, d.batches[i])
	}
	return dg.findIncomingMembers(ctx, d.batches...)
}

// findOtherQueues sets b.elsewhere. Nothing else tells an operator where to look for the members.
func (dg *Diagnoser) findOtherQueues(ctx context.Context, b *awaited) {
	for _, id := range firstQueues(b.Queues) {
		if id != b.ref.QueueID {
			name, _ := dg.catalog.QueueName(ctx, id)
			b.elsewhere = append(b.elsewhere, strconv.Quote(name))
		}
	}
	slices.Sort(b.elsewhere)
}

// oldestCallbacks returns one waiting callback for each batch. Those with require_success come first.
func (dg *Diagnoser) oldestCallbacks(ctx context.Context, d *diagnosis) ([]storage.Message, error) {
	slices.SortFunc(d.Callbacks, func(a, b storage.Ref) int { return cmp.Compare(a.Position, b.Position) })
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	page, err := dg.db.ListMessages(call, storage.ListMessagesParams{
		QueueID:     d.queue.ID,
		Refs:        d.Callbacks[:min(len(d.Callbacks), checkedCallbacks)],
		Statuses:    []storage.Status{storage.StatusBlocked},
		OldestFirst: true,
		Limit:       checkedCallbacks,
	})
	var callbacks []storage.Message
	seen := map[string]bool{}
	for _, strict := range []bool{true, false} {
		for i := range page.Messages {
			flow := page.Messages[i].Flow
			if flow.Waits() && flow.RequireSuccess == strict && !seen[flow.AfterBatch] {
				seen[flow.AfterBatch] = true
				callbacks = append(callbacks, page.Messages[i])
			}
		}
	}
	return callbacks, err
}

// findDeadMember sets b.deadIn if it finds a member that can be redriven.
func (dg *Diagnoser) findDeadMember(ctx context.Context, b *awaited) error {
	if b.Outcome.Dead == 0 {
		return nil
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	for _, id := range firstQueues(b.Queues) {
		page, err := dg.db.ListMessages(call, storage.ListMessagesParams{
			QueueID:     id,
			States:      []storage.State{storage.StateDead},
			Batch:       b.ref,
			After:       b.Queues[id] - 1,
			OldestFirst: true,
			Limit:       1,
			Bounded:     true,
		})
		if err != nil {
			return err
		}
		if len(page.Messages) > 0 {
			b.deadIn, _ = dg.catalog.QueueName(ctx, id)
			return nil
		}
	}
	return nil
}

// findIncomingMembers looks for members of the batches among the oldest rows of the incoming table.
func (dg *Diagnoser) findIncomingMembers(ctx context.Context, batches ...*awaited) error {
	if !slices.ContainsFunc(batches, func(b *awaited) bool { return b.Unfinished > 0 }) {
		return nil
	}
	refused, err := dg.catalog.Refused.Get(ctx, struct{}{}, false)
	if err != nil {
		return err
	}
	filters := []storage.IncomingFilter{{Limit: checkedRows}}
	for _, queue := range firstQueues(refused) {
		filters = append(filters, storage.IncomingFilter{Queue: queue, Refused: true, Limit: checkedRows})
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	for _, filter := range filters {
		rows, err := dg.db.ListIncoming(call, filter)
		if err != nil {
			return err
		}
		for _, b := range batches {
			found := slices.ContainsFunc(rows, func(row storage.Incoming) bool {
				return row.Batch.Queue == b.ref.Queue && row.Batch.Key == b.ref.Key
			})
			if found && filter.Refused {
				b.refusedIn = filter.Queue
			} else if found {
				b.uningested = true
			}
		}
	}
	return nil
}

func firstQueues[K cmp.Ordered](queues map[K]int64) []K {
	return slices.Sorted(maps.Keys(queues))[:min(len(queues), checkedQueues)]
}

// explainBatches reports one batch that holds a callback, and one for which a callback only waits.
func (d *diagnosis) explainBatches() {
	var held, waiting []*awaited
	for _, b := range d.batches {
		if b.held() {
			held = append(held, b)
		} else {
			waiting = append(waiting, b)
		}
	}
	if len(held) > 0 {
		d.explainHeld(held[0], len(held)-1)
	}
	if len(waiting) > 0 {
		i := slices.IndexFunc(waiting, func(b *awaited) bool { return b.refusedIn != "" })
		d.explainWaiting(waiting[max(i, 0)], len(waiting)-1)
	}
	if d.moreBatches {
		d.warnings = append(d.warnings, fmt.Sprintf("only the oldest callbacks of queue %q were checked", d.queue.Name))
	}
}

// explainHeld suggests a command only if it loses nothing. Whether to run the callback without some
// members, or not at all, is for the application's owner to decide.
func (d *diagnosis) explainHeld(b *awaited, others int) {
	f := QueueFinding{Cause: api.CauseCallbackHeld, Problem: true, MessageID: wireid.Message(b.callback)}
	advice := ""
	if b.deadIn != "" && b.Outcome.Cancelled == 0 && !b.Cancelled && len(b.cycle) == 0 {
		home := ""
		if b.deadIn != b.ref.Queue {
			home = " --batch-queue=" + api.ShellQuote(b.ref.Queue)
		}
		f.Command = api.QueueCommand("redrive --batch-key="+api.ShellQuote(b.ref.Key)+home, b.deadIn)
		advice = " Fix the cause and redrive the dead members."
	}
	d.add(f, "Callback %s is %s.%s%s %s", f.MessageID, b.text(), otherBatches(others, "held"), advice, b.decisions())
}

func (d *diagnosis) explainWaiting(b *awaited, others int) {
	f := QueueFinding{Cause: api.CauseWaitingForBatch, MessageID: wireid.Message(b.callback)}
	f.Command = api.QueueCommand("batch get", b.ref.Queue, operand(b.ref.Queue, b.ref.Key))
	advice := ""
	if b.refusedIn != "" {
		f.Problem = true
		f.Command = api.QueueCommand("refused list", b.refusedIn)
		advice = " Retry or discard the refused members."
	}
	where := ""
	if n := len(b.elsewhere); n > 0 {
		where = fmt.Sprintf(" The batch extends to %s %s.", english.PluralWord(n, "queue", ""), english.WordSeries(b.elsewhere, "and"))
	}
	d.add(f, "Callback %s is %s.%s%s%s", f.MessageID, b.text(), where, otherBatches(others, "waiting"), advice)
}

func otherBatches(n int, state string) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(" Callbacks of %s are %s too.", english.Plural(n, "other batch", "other batches"), state)
}

// text completes the sentence "The callback is".
func (b *awaited) text() string {
	members := func(n int64, state string) string { return english.Plural(int(n), state+" member", "") }
	switch {
	case b.Cancelled:
		// The cancellation was interrupted.
		return fmt.Sprintf("held by batch %q, which was cancelled and releases no callback", b.ref.Key)
	case len(b.cycle) > 0:
		return fmt.Sprintf("held by batch %q, which waits for this callback through %s %s",
			b.ref.Key, english.PluralWord(len(b.cycle), "batch", ""), english.WordSeries(b.cycle, "and"))
	case b.held():
		var failed []string
		if b.Outcome.Dead > 0 {
			failed = append(failed, members(b.Outcome.Dead, "dead"))
		}
		if b.Outcome.Cancelled > 0 {
			failed = append(failed, members(b.Outcome.Cancelled, "cancelled"))
		}
		return fmt.Sprintf("held by batch %q, which has %s", b.ref.Key, strings.Join(failed, " and "))
	}
	text := fmt.Sprintf("waiting for batch %q, which has %s", b.ref.Key, members(b.Unfinished, "unfinished"))
	switch {
	case b.refusedIn != "":
		return fmt.Sprintf("%s, at least one of which queue %q has refused", text, b.refusedIn)
	case b.uningested:
		return text + ", at least one of which awaits ingestion"
	default:
		return text
	}
}

// decisions returns the sentences that say how to end the wait of a held callback.
func (b *awaited) decisions() string {
	key := operand(b.ref.Queue, b.ref.Key)
	cancel := api.QueueCommand("batch cancel", b.ref.Queue, key)
	if b.Cancelled {
		return fmt.Sprintf("To cancel the callback too, run `%s`.", cancel)
	}
	if len(b.cycle) > 0 {
		return fmt.Sprintf("To end the cycle, run `%s`.", api.QueueCommand("cancel --id="+wireid.Message(b.callback), b.ref.Queue))
	}
	release := api.QueueCommand("batch release", b.ref.Queue, key)
	return fmt.Sprintf("To run the callback without those members, run `%s`. To give up, run `%s`.", release, cancel)
}

// operand quotes the argument that follows the queue in a command, so that it is not taken for a flag.
func operand(queue, name string) string {
	if strings.HasPrefix(name, "-") && !strings.HasPrefix(queue, "-") {
		return "-- " + api.ShellQuote(name)
	}
	return api.ShellQuote(name)
}
