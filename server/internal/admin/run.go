package admin

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

const (
	// callTime is how long one call of a run works before it returns a token.
	callTime = 2 * time.Second
	// deadlineSlack is the time reserved for returning a result before the caller's deadline.
	deadlineSlack = time.Second
	// readPage is the number of messages that a run lists at once if it changes nothing.
	readPage = 1000
	// sampleSize is the number of messages that a dry run shows.
	sampleSize = 5
)

// BulkRequest is one call of a run. A run visits the messages that match a filter, over any number
// of calls. It treats each message at most once, and ignores those that arrive after its start.
type BulkRequest struct {
	Queue  string
	Filter api.Filter
	// All must be set to change messages by a filter that is not [api.Filter.Narrow], and only then.
	All bool
	// MaxMessages limits the messages that the whole run changes. Zero means all that match.
	MaxMessages int64
	// DryRun counts the messages without changing them.
	DryRun bool
	// ResumeToken continues a run, and makes the call safe to retry. The operation, the queue and
	// the filter must stay the same. A dry run's token starts a real run over the same messages.
	ResumeToken string
}

// BulkResult is the result of one call of a run. The call ends early, with More set, if it has
// worked for two seconds, the context's deadline is near, the replica drains, the caller's
// credential has become invalid, or an error follows some progress.
type BulkResult struct {
	// Count is the part of Report.Count that is new since the request's token.
	Count int64
	// More reports that the run has not ended. Repeat the request with ResumeToken.
	More        bool
	ResumeToken string
	Report      Report
}

// operation describes what a run does. It has either change or, if it only reads, visit.
type operation struct {
	// name binds a token to the operation.
	name string
	// eligible lists the states that the operation applies to, or is empty for all.
	eligible []storage.State
	// skip, if set, returns the reason to leave a matching message alone, or zero.
	skip func(m *storage.Message, now time.Time) SkipReason
	// change changes some or all of at most [storage.MaxChange] messages, in one transaction.
	change func(ctx context.Context, ms []storage.Message) (storage.BulkResult, error)
	// changed reports whether m, which is nil if it no longer exists, shows the effect of change. It
	// is nil if change is safe to repeat.
	changed func(m *storage.Message, now time.Time) bool
	// unblocks reports that change may end the wait of later messages with the same key or group.
	unblocks bool
	// pass, if set, returns the pass in which to change a message. The run makes pass 0 over all its
	// messages, and those of the other passes that it needs, in ascending order. It ignores a message
	// whose pass has ended.
	pass func(m *storage.Message) int
	// firstPass, if set, returns the pass with which the changes begin, which is 0 or lower.
	firstPass func(ctx context.Context) (int, error)
	// needsTotal makes the run count its messages before it changes any.
	needsTotal bool
	// visit, if set, receives each message, or returns false to leave it for the next call.
	visit func(m *storage.Message) bool
}

// run serves one call of a run.
type run struct {
	*Admin
	op     operation
	caller access.Caller
	req    BulkRequest
	queue  storage.Queue
	filter storage.ListMessagesParams
	// state includes the page in progress. settled is the state before that page.
	state, settled runState
	// reported is the count that the request's token has already reported.
	reported int64
	// journalOwner is the Owner of the journal that this call last read or wrote.
	journalOwner uint64
	sample       []storage.Message
	deadline     time.Time
	// full reports that the response has no room for another message.
	full bool
	// batches holds the records that were read for the current page, and batchErr the first failure to
	// read one. See [run.batch].
	batches  map[storage.BatchRef]storage.Batch
	batchErr error
}

// open validates the request, looks up its queue and starts or resumes the run. The error for an
// invalid request includes the violations that v already holds. r.caller's operation has begun.
func (r *run) open(ctx context.Context, v *api.Validator) (err error) {
	r.deadline = BulkDeadline(ctx, r.now())

	v.Queue("queue", r.req.Queue)
	var refs []storage.Ref
	r.filter, refs = v.Filter(r.req.Filter, r.op.eligible...)
	v.NonNegative("max_messages", r.req.MaxMessages)
	if r.op.change != nil && len(v.Violations) == 0 {
		checkAll(v, r.req)
	}
	token := parseToken(v, r.req.ResumeToken)
	if err := v.Err(); err != nil {
		return err
	}

	if r.queue, err = r.catalog.For(r.caller).Queue(ctx, r.req.Queue); err != nil {
		return err
	}
	if r.req.Filter.ReadsPayloads() {
		if err := r.access.AuthorizeRead(ctx, r.caller, r.req.Queue); err != nil {
			return err
		}
	}

	mayMatch := api.Restrict(&r.filter, r.queue, refs)
	if !mayMatch {
		r.filter.Refs = refs // without them, a token could continue the run over the whole queue
	}
	binding := bindingOf(r.op.name, r.filter)
	switch {
	case r.req.ResumeToken == "":
		return r.start(ctx, binding, mayMatch)
	case token.State.Binding != binding:
		return api.InvalidField(api.ReasonInvalidArgument, "resume_token", "belongs to another operation, queue or filter; repeat the request that returned it")
	case r.readOnly() && !token.State.DryRun:
		return api.InvalidField(api.ReasonInvalidArgument, "dry_run", "cannot continue a run that changes messages; omit it or resume_token")
	}

	r.state = token.State
	r.reported = token.Reported
	if r.readOnly() {
		r.reported = token.State.Count
	}
	return nil
}

// checkAll makes sure that a list which turns out empty, and so is not transmitted, cannot select
// every message of a state (M2).
func checkAll(v *api.Validator, r BulkRequest) {
	switch narrow := r.Filter.Narrow(); {
	case !narrow && !r.All:
		v.Invalid("filter", "has no condition other than states and statuses; add one, or set all to true")
	case narrow && r.All:
		v.Invalid("all", "cannot be combined with conditions other than states and statuses; omit it")
	}
}

func (r *run) readOnly() bool { return r.req.DryRun || r.op.change == nil }

// start fixes the bounds of a new run. Every run starts as a dry run; see [run.work].
func (r *run) start(ctx context.Context, binding uint64, mayMatch bool) error {
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	now, err := r.db.Now(call)
	if err != nil {
		return err
	}
	r.state = newRunState(binding, now)
	if !mayMatch {
		return nil
	}
	newest, err := r.db.ListMessages(call, storage.ListMessagesParams{
		QueueID: r.queue.ID,
		Refs:    r.filter.Refs,
		States:  r.filter.States,
		Limit:   1,
		Bounded: true,
	})
	r.state.End = newest.Next
	if len(newest.Messages) > 0 {
		r.state.End = newest.Messages[0].Ref.Position + 1
	}
	r.state.Before = r.state.End
	if r.previewsLimit() {
		r.state.Pass = innermostPass
	}
	return err
}

// serve does one call's share of an open run.
func (r *run) serve(ctx context.Context) (BulkResult, error) {
	r.settled = r.state
	err := r.work(ctx)
	res := BulkResult{More: true}
	if r.state.DryRun == r.readOnly() { // otherwise the run is still counting for needsTotal
		res.Report = r.state.report(r.sample)
		res.Count = max(0, res.Report.Count-r.reported)
		res.More = err != nil || !r.state.Done
	}
	if err != nil && res.Count == 0 {
		return BulkResult{}, err
	}
	if err != nil {
		// Report the progress. The next call meets a lasting error again.
		res.Report.FractionDone = r.settled.report(nil).FractionDone
		r.log.WarnContext(ctx, "bulk request ended early", "queue", r.req.Queue, "count", res.Count, "error", err)
	}
	token := runToken{State: r.settled}
	if !r.readOnly() {
		token.Reported = r.reported + res.Count
	}
	res.ResumeToken = token.String()
	return res, nil
}

// work processes pages until the run or the call's time ends.
func (r *run) work(ctx context.Context) error {
	if !r.readOnly() && r.req.ResumeToken != "" {
		if err := r.recover(ctx); err != nil {
			return err
		}
	}
	if r.state.LimitReached && r.room() > 0 { // the caller has raised the limit
		r.state.LimitReached = false
		r.state.Done = false
	}
	var slowest time.Duration
	for first := true; ; first = false {
		if r.state.DryRun && !r.readOnly() && (r.state.Done || !r.op.needsTotal) {
			if err := r.beginChanges(ctx); err != nil {
				return err
			}
		}
		r.settled = r.state
		if r.state.Done || r.full || (!first && r.mustPause(ctx, slowest)) {
			return nil
		}
		began := r.now()
		if err := r.nextPage(ctx); err != nil {
			return err
		}
		slowest = max(slowest, r.now().Sub(began))
	}
}

// mustPause reports whether the call should return instead of starting a page that may take the
// given time. The next call reports an invalid credential.
func (r *run) mustPause(ctx context.Context, page time.Duration) bool {
	return r.broker.Draining() || !r.now().Add(page).Before(r.deadline) || r.access.Interrupted(ctx, &r.caller) != nil
}

// beginChanges turns a dry run into a real one over the same messages.
func (r *run) beginChanges(ctx context.Context) error {
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	now, err := r.db.Now(call)
	if err != nil {
		return err
	}
	next := r.state.rewound(now)
	if r.op.firstPass != nil {
		if next.Pass, err = r.op.firstPass(call); err != nil {
			return err
		}
	}
	r.state = next
	r.expireJournals(call)
	return nil
}

// room returns the number of messages that MaxMessages still allows.
func (r *run) room() int64 {
	return cmp.Or(r.req.MaxMessages, math.MaxInt64) - r.state.Count - r.state.skippedFor(SkipStopRequested)
}

// nextPage lists the next messages, and counts, visits or changes them.
func (r *run) nextPage(ctx context.Context) error {
	if r.state.Before == 0 {
		r.state.Done = true
		return nil
	}

	p := r.filter
	p.After = r.state.After
	p.Before = r.state.Before
	p.OldestFirst = !r.newestFirst()
	p.Bounded = true
	p.Limit = storage.MaxChange
	if r.state.DryRun {
		p.Limit = readPage
		p.Preview = r.sampling() && r.access.MayRead(r.caller, r.queue.Name)
	}
	if r.state.Pass < 0 && len(p.Statuses) == 0 {
		p.States = []storage.State{storage.StatePending}
		p.Statuses = []storage.Status{storage.StatusBlocked} // as every waiting callback is
	}

	page, err := r.list(ctx, p)
	if err != nil {
		return err
	}

	clear(r.batches)
	batch := r.advance(&page)
	if r.batchErr != nil {
		r.state = r.settled
		return r.batchErr
	}

	if len(batch) == 0 && !r.state.DryRun {
		_, err = r.checkOwner(ctx) // another call may have emptied the page
	}
	if len(batch) == 0 {
		return err
	}

	if r.newestFirst() {
		slices.Reverse(batch)
	}
	r.state.Step++
	if err := r.saveJournal(ctx, refsOf(batch)); err != nil {
		return err
	}
	return r.changeAll(ctx, batch, false)
}

// newestFirst reports whether the run goes backward. Otherwise its own changes would unblock messages
// that it has yet to visit. Workers would claim those, or they would enter a status that the run
// selects, although its preview excluded them.
func (r *run) newestFirst() bool {
	return r.op.unblocks && slices.Contains(r.filter.States, storage.StatePending)
}

// batch returns the record of a batch, which is zero if there is none. It reads each record once for a
// page. After a failure it sets batchErr, and the page must not be changed.
func (r *run) batch(ctx context.Context, ref storage.BatchRef) storage.Batch {
	b, known := r.batches[ref]
	if known || ref.Key == "" || r.batchErr != nil {
		return b
	}
	b, err := r.broker.ReadBatch(ctx, ref)
	if !errors.Is(err, storage.ErrBatchNotFound) {
		r.batchErr = err
	}
	if r.batches == nil {
		r.batches = map[storage.BatchRef]storage.Batch{}
	}
	r.batches[ref] = b
	return b
}

// sampling reports whether the next message belongs to the sample of a dry run.
func (r *run) sampling() bool { return r.req.DryRun && r.state.Count < sampleSize }

// advance moves the cursor through a page, as far as the limit and the response allow. It returns
// the messages to change.
func (r *run) advance(page *storage.ListMessagesResult) (batch []storage.Message) {
	var bytes int64
	for i := range page.Messages {
		if len(r.batches) > 2 && !r.now().Before(r.deadline) {
			return batch // each further message may need to read two more records
		}

		m := &page.Messages[i]
		pass := r.passOf(m)
		switch reason := r.skipReason(m, page.Now); {
		case r.arrivedLater(m, page.Now), r.enteredLater(m, page.Now):
		case pass != r.state.Pass:
			r.state.needPass(pass)
		case int64(len(batch)) >= r.room() && reason == 0:
			// If a message of the batch is skipped, there is room for this one after all.
			r.state.LimitReached = len(batch) == 0
			r.state.Done = r.state.LimitReached
			return batch
		case reason != 0:
			r.state.skip(reason, m.Ref)
		case len(batch) > 0 && r.newestFirst() && bytes+m.PayloadBytes > storage.MaxChangeBytes:
			return batch // storage would split a larger batch, and begin with its oldest messages
		case !r.state.DryRun:
			batch = append(batch, *m)
			bytes += m.PayloadBytes
		case r.op.visit != nil && !r.op.visit(m):
			r.full = true
			return nil
		default:
			if r.sampling() {
				r.access.Redact(r.caller, r.queue.Name, m)
				r.sample = append(r.sample, *m)
			}
			r.state.Count++
		}
		r.state.moveTo(m.Ref.Position, r.newestFirst())
	}

	switch {
	case page.Next != 0:
		r.state.moveTo(page.Next, r.newestFirst())
	case len(batch) > 0 && (r.state.Pass != 0 || r.state.NextPass != 0):
		// The changes belong to this pass and may need another, so the next, empty page ends it.
	default:
		r.state.endPass()
	}
	return batch
}

func (r *run) passOf(m *storage.Message) int {
	switch {
	case r.previewsLimit() && waits(m):
		return innermostPass
	case r.op.pass == nil || r.state.DryRun:
		return 0
	default:
		return r.op.pass(m)
	}
}

func (r *run) skipReason(m *storage.Message, now time.Time) SkipReason {
	if r.op.skip == nil {
		return 0
	}
	return r.op.skip(m, now)
}

// arrivedLater reports whether a run over finished messages must ignore m, because m finished after
// the run's start. A finish time in the future was written before the clock was set back (D20).
func (r *run) arrivedLater(m *storage.Message, now time.Time) bool {
	if slices.Contains(r.filter.States, storage.StatePending) || slices.Contains(r.filter.States, storage.StateProcessing) {
		return false
	}
	return m.FinishTime.After(r.state.Start) && m.FinishTime.Before(now.Add(store.StatementTimeout))
}

// enteredLater reports whether a run over one status must ignore m, because m's times show that it
// entered the status after the run's start. They prove nothing after the clock was set back (D20).
func (r *run) enteredLater(m *storage.Message, now time.Time) bool {
	if len(r.filter.Statuses) != 1 || now.Before(r.state.Start) {
		return false
	}
	if m.State == storage.StateProcessing && m.ClaimTime.After(r.state.Start) {
		return !m.ClaimTime.After(now)
	}
	return m.StatusAt(r.state.Start) != m.Status
}

// list makes one storage call, and sets the status of each message.
func (a *Admin) list(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	call, cancel := a.db.Statement(ctx)
	defer cancel()
	page, err := a.db.ListMessages(call, p)
	for i := range page.Messages {
		page.Messages[i].Status = page.Messages[i].StatusAt(page.Now)
	}
	return page, err
}

// BulkDeadline returns the local time at which a call that begins now must report its progress.
func BulkDeadline(ctx context.Context, now time.Time) time.Time {
	return deadlineWithin(ctx, now, callTime)
}

func deadlineWithin(ctx context.Context, now time.Time, limit time.Duration) time.Time {
	if deadline, ok := ctx.Deadline(); ok {
		left := deadline.Sub(now)
		limit = min(limit, left-min(deadlineSlack, left/4))
	}
	return now.Add(limit)
}
