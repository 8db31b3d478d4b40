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
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// The sample says which batches are held by their failed members. To find cycles and refused members
	// too, a diagnosis reads the oldest checkedCallbacks callbacks, and checkedBatches of their batches.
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
	return b.Cancelled || len(b.cycle) > 0 || (b.strict && !b.Accepted && b.Outcome.Dead+b.Outcome.Cancelled > 0)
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

// findBatches reads the oldest held batch, and those for which the oldest other callbacks wait.
func (dg *Diagnoser) findBatches(ctx context.Context, d *diagnosis) error {
	if len(d.Callbacks) == 0 {
		return nil
	}

	refs := d.chooseCallbacks()
	callbacks, err := dg.readCallbacks(ctx, d, refs[:min(len(refs), checkedCallbacks)])
	if err != nil {
		return err
	}
	d.moreBatches = len(d.Callbacks) == sampleKeys || len(refs) > checkedCallbacks || len(callbacks) > checkedBatches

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

// chooseCallbacks returns the callbacks of the oldest held batch and then those of the batches that are
// not held, oldest first. It sets d.held.
func (d *diagnosis) chooseCallbacks() []storage.Ref {
	slices.SortFunc(d.Callbacks, func(a, b storage.SampledCallback) int { return cmp.Compare(a.Ref.Position, b.Ref.Position) })
	var held, others []storage.Ref
	var oldest string
	d.held = map[string]bool{}
	for _, c := range d.Callbacks {
		if !c.Held {
			others = append(others, c.Ref)
			continue
		}
		d.held[c.Batch] = true
		oldest = cmp.Or(oldest, c.Batch)
		if c.Batch == oldest {
			held = append(held, c.Ref)
		}
	}
	return append(held, others...)
}

// readCallbacks returns one waiting callback for each batch, if possible one with require_success. That
// of a held batch comes first.
func (dg *Diagnoser) readCallbacks(ctx context.Context, d *diagnosis, refs []storage.Ref) ([]storage.Message, error) {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	page, err := dg.db.ListMessages(call, storage.ListMessagesParams{
		QueueID:     d.queue.ID,
		Refs:        refs,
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
	if i := slices.IndexFunc(callbacks, func(m storage.Message) bool { return d.held[m.Flow.AfterBatch] }); i > 0 {
		callbacks = slices.Concat(callbacks[i:i+1], callbacks[:i], callbacks[i+1:])
	}
	return callbacks, err
}

// findDeadMember sets b.deadIn if it finds a member that can be redriven.
func (dg *Diagnoser) findDeadMember(ctx context.Context, b *awaited) error {
	for _, id := range firstQueues(b.Queues) {
		found, err := dg.canRedrive(ctx, b.ref, &b.Batch, id)
		if found {
			b.deadIn, _ = dg.catalog.QueueName(ctx, id)
		}
		if found || err != nil {
			return err
		}
	}
	return nil
}

// canRedrive reports whether it finds a member of the batch that can be redriven in the given queue.
func (dg *Diagnoser) canRedrive(ctx context.Context, ref storage.BatchRef, b *storage.Batch, queueID int64) (bool, error) {
	if b.Outcome.Dead == 0 || b.Cancelled {
		return false, nil
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	page, err := dg.db.ListMessages(call, storage.ListMessagesParams{
		QueueID:     queueID,
		States:      []storage.State{storage.StateDead},
		Batch:       ref,
		After:       b.Queues[queueID] - 1,
		OldestFirst: true,
		Limit:       1,
		Bounded:     true,
	})
	return len(page.Messages) > 0, err
}

// BatchQueue is a queue that has had a member or a callback of a batch.
type BatchQueue struct {
	Name string
	// CanRedrive reports that the queue has a dead member, and that the batch was not cancelled.
	CanRedrive bool
}

// BatchQueues returns those of the first ten queues of a batch on which the caller has a role. b is
// the batch's record.
func (dg *Diagnoser) BatchQueues(ctx context.Context, c access.Caller, ref storage.BatchRef, b *storage.Batch) (queues []BatchQueue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.BeginUnscoped(ctx, &c, access.ActListQueues); err != nil {
		return nil, err
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	for _, id := range firstQueues(b.Queues) {
		q, err := dg.db.GetQueueByID(call, id)
		if errors.Is(err, storage.ErrQueueNotFound) || (err == nil && !dg.access.Permits(&c, q.Name)) {
			continue
		}
		if err != nil {
			return nil, err
		}
		dead, err := dg.canRedrive(ctx, ref, b, id)
		if err != nil {
			return nil, err
		}
		queues = append(queues, BatchQueue{Name: q.Name, CanRedrive: dead})
	}
	return queues, nil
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
			d.held[b.ref.Key] = true
		} else {
			waiting = append(waiting, b)
		}
	}
	if len(held) > 0 {
		d.explainHeld(held[0], len(d.held)-1)
	}
	if len(waiting) > 0 {
		i := slices.IndexFunc(waiting, func(b *awaited) bool { return b.refusedIn != "" })
		d.explainWaiting(waiting[max(i, 0)], len(waiting)-1)
	}
	if d.moreBatches {
		d.warnings = append(d.warnings, fmt.Sprintf("only some callbacks of queue %q were checked in full", d.queue.Name))
	}
}

// explainHeld suggests a command only if it loses nothing. Whether to run the callback without some
// members, or not at all, is for the application's owner to decide.
func (d *diagnosis) explainHeld(b *awaited, others int) {
	f := QueueFinding{Cause: api.CauseCallbackHeld, Problem: true, MessageID: wireid.Message(b.callback)}
	if b.deadIn != "" && b.Outcome.Cancelled == 0 && len(b.cycle) == 0 {
		f.Command = b.redriveCommand()
	}
	d.add(f, "Callback %s is %s.%s %s", f.MessageID, b.text(), otherBatches(others, "held"), b.decisions())
}

func (b *awaited) redriveCommand() string {
	return api.QueueCommand(fmt.Sprintf("redrive --batch-key=%s --batch-queue=%s", api.ShellQuote(b.ref.Key), api.ShellQuote(b.ref.Queue)), b.deadIn)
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

// decisions returns the sentences that say how to end the wait of a held callback. The one that
// loses nothing comes first.
func (b *awaited) decisions() string {
	key := operand(b.ref.Queue, b.ref.Key)
	cancel := api.QueueCommand("batch cancel", b.ref.Queue, key)
	if b.Cancelled {
		return fmt.Sprintf("To cancel the callback too, run `%s`.", cancel)
	}
	if len(b.cycle) > 0 {
		return fmt.Sprintf("To end the cycle, run `%s`.", api.QueueCommand("cancel --id="+wireid.Message(b.callback), b.ref.Queue))
	}
	accept := api.QueueCommand("batch accept-failures", b.ref.Queue, key)
	text := fmt.Sprintf("To run the callback without the failed members, run `%s`. To give up, run `%s`.", accept, cancel)
	if b.deadIn == "" {
		return text
	}
	return fmt.Sprintf("Fix the cause, and retry the dead members with `%s`. %s", b.redriveCommand(), text)
}

// operand quotes the argument that follows the queue in a command, so that it is not taken for a flag.
func operand(queue, name string) string {
	if strings.HasPrefix(name, "-") && !strings.HasPrefix(queue, "-") {
		return "-- " + api.ShellQuote(name)
	}
	return api.ShellQuote(name)
}
