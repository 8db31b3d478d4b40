package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// changeAll changes or skips every message of a page. Storage leaves out a message that is locked or
// is no longer as it was listed, so changeAll lists those again and retries the ones that still match.
// recovered reports that an earlier call may also have changed them.
func (r *run) changeAll(ctx context.Context, ms []storage.Message, recovered bool) error {
	for range (retry.Policy{Delay: 20 * time.Millisecond, MaxDelay: time.Second, MaxRetries: 3}).Attempts(ctx) {
		for progress := true; progress && len(ms) > 0; {
			left, err := r.changeOnce(ctx, ms)
			if err != nil {
				return err
			}
			progress = len(left) < len(ms)
			if len(left) > 0 {
				if err := r.saveJournal(ctx, left); err != nil {
					return err
				}
			}
			if ms, err = r.listAgain(ctx, left, recovered); err != nil {
				return err
			}
		}
		if len(ms) == 0 {
			return nil
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	for i := range ms {
		r.skipUnchanged(SkipLocked, &ms[i])
	}
	return nil
}

// skipUnchanged reports a matching message as skipped, unless the run will list it again.
func (r *run) skipUnchanged(reason SkipReason, m *storage.Message) {
	if r.state.Pass < 0 {
		return
	}
	if pass := r.laterPass(m); pass > 0 {
		r.state.needPass(pass)
		return
	}
	r.state.skip(reason, m.Ref)
}

// changeOnce makes one transaction, and returns the messages that it left out.
func (r *run) changeOnce(ctx context.Context, ms []storage.Message) (left []storage.Ref, _ error) {
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	began := r.now()
	res, err := r.op.change(call, ms)
	if err != nil {
		return nil, err
	}
	r.db.Clock.Observe(res.Now, r.now())
	if res.Ready {
		r.broker.Announce(r.queue.ID, began, res.Now)
	}
	if slices.ContainsFunc(ms, func(m storage.Message) bool { return m.InGroup() }) {
		r.broker.Jobs.WakeKeys(0) // the job learns the new ready times of delayed members
	}
	r.state.Count += int64(len(res.Changed))
	for _, ref := range res.StopRequested {
		r.state.skip(SkipStopRequested, ref)
	}
	return slices.DeleteFunc(refsOf(ms), func(ref storage.Ref) bool {
		return slices.Contains(res.Changed, ref) || slices.Contains(res.StopRequested, ref)
	}), nil
}

// listAgain returns those of the messages that still need to be changed, and accounts for the others.
func (r *run) listAgain(ctx context.Context, refs []storage.Ref, recovered bool) (again []storage.Message, _ error) {
	if len(refs) == 0 {
		return nil, nil
	}

	matching, now, err := r.lookUp(ctx, r.filter, refs)
	if err != nil {
		return nil, err
	}

	// The second read comes later, so it sees every change that the first one did.
	recovered = recovered && r.op.changed != nil
	var current map[storage.Ref]*storage.Message
	if recovered {
		if current, now, err = r.lookUp(ctx, storage.ListMessagesParams{QueueID: r.queue.ID}, refs); err != nil {
			return nil, err
		}
	}

	for _, ref := range refs {
		switch m := matching[ref]; {
		case recovered && r.op.changed(current[ref], now):
			r.state.Count++
		case m == nil || r.arrivedLater(m, now):
			r.state.skip(SkipChanged, ref)
		case r.state.Pass < 0 && !m.Flow.Waits(): // it was released, so it belongs to pass 0
		case r.skipReason(m, now) != 0:
			r.skipUnchanged(r.skipReason(m, now), m)
		default:
			again = append(again, *m)
		}
	}
	return again, r.batchErr
}

// lookUp returns those of the messages that match p, and the database time if there are any.
func (r *run) lookUp(ctx context.Context, p storage.ListMessagesParams, refs []storage.Ref) (map[storage.Ref]*storage.Message, time.Time, error) {
	p.Refs = refs
	p.Limit = len(refs)
	page, err := r.list(ctx, p)
	found := make(map[storage.Ref]*storage.Message, len(page.Messages))
	for i := range page.Messages {
		found[page.Messages[i].Ref] = &page.Messages[i]
	}
	return found, page.Now, err
}

func refsOf(ms []storage.Message) []storage.Ref {
	refs := make([]storage.Ref, len(ms))
	for i := range ms {
		refs[i] = ms[i].Ref
	}
	return refs
}

const (
	journalKind = "runs"
	// journalTTL is how long after a lost response a retry still gives an exact account.
	journalTTL = 24 * time.Hour
)

// journal is the record that a run writes before it changes a page. If the call's response is lost,
// the caller repeats an older token, and the journal tells the next replica what happened since.
type journal struct {
	// State has the cursor after the page, and accounts for all messages except Open.
	State runState
	// Open lists the messages that were about to be changed.
	Open []storage.Ref
	// Owner is a random number that only the writing call knows. A retry takes the journal over,
	// which stops an earlier call that is still running.
	Owner uint64
}

// journalName sorts the journals by the start of their runs.
func (s *runState) journalName() string {
	return fmt.Sprintf("%016x.%x.%x", s.Start.Unix(), s.ID, s.Binding)
}

// readJournal returns the run's journal and its record's version, which are zero if there is none.
func (r *run) readJournal(ctx context.Context) (j journal, version int64, _ error) {
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	found, err := r.db.GetRecords(call, journalKind, []string{r.state.journalName()})
	if err != nil || len(found) == 0 {
		return j, 0, err
	}
	if err := json.Unmarshal(found[0].Body, &j); err != nil {
		return j, 0, fmt.Errorf("read the journal of a run: %w", err)
	}
	return j, found[0].Version, nil
}

// checkOwner returns the journal's version, or an error if another call has taken it over.
func (r *run) checkOwner(ctx context.Context) (version int64, _ error) {
	j, version, err := r.readJournal(ctx)
	if err == nil && j.Owner != r.journalOwner {
		err = takenOver()
	}
	return version, err
}

func takenOver() error {
	return api.Errorf(api.ReasonStorageUnavailable, "another request is continuing this run; repeat the request to follow it")
}

// saveJournal only logs a failure to write, so that a full database can still be purged.
func (r *run) saveJournal(ctx context.Context, open []storage.Ref) error {
	version, err := r.checkOwner(ctx)
	if err != nil {
		return err
	}
	j := journal{State: r.state, Open: open, Owner: rand.Uint64()} //nolint:gosec // it must be unique, not secret
	body, err := json.Marshal(j)
	if err != nil {
		return fmt.Errorf("write the journal of a run: %w", err)
	}
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	switch err := r.db.PutRecord(call, storage.PutRecordParams{Kind: journalKind, Name: r.state.journalName(), Body: body, IfVersion: version}); {
	case err == nil:
		r.journalOwner = j.Owner
	case errors.Is(err, storage.ErrVersionMismatch):
		return takenOver()
	default:
		r.log.WarnContext(ctx, "cannot record the progress of a bulk request; a retry may report too few messages", "queue", r.req.Queue, "error", err)
	}
	return nil
}

// recover continues from the journal, if that is ahead of the request's token.
func (r *run) recover(ctx context.Context) error {
	j, _, err := r.readJournal(ctx)
	r.journalOwner = j.Owner
	if err != nil || j.State.Step <= r.state.Step {
		return err
	}
	r.state = j.State
	if err := r.saveJournal(ctx, j.Open); err != nil {
		return err
	}
	open, err := r.listAgain(ctx, j.Open, true)
	if err != nil {
		return err
	}
	return r.changeAll(ctx, open, true)
}

// expireJournals deletes a few journals of runs that ended long ago. Each new run calls it, so they
// do not accumulate, and the next run makes up for a failure.
func (r *run) expireJournals(ctx context.Context) {
	const perRun = 4
	oldest, _ := r.db.ListRecords(ctx, storage.RecordRange{Kind: journalKind}, perRun)
	for _, record := range oldest {
		if record.Age > journalTTL {
			_ = r.db.PutRecord(ctx, storage.PutRecordParams{Kind: journalKind, Name: record.Name, IfVersion: record.Version})
		}
	}
}
