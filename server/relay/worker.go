package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// claimWait is the duration of a long poll. The broker may shorten it.
	claimWait = 20 * time.Second
	// maxConcurrency limits the concurrency option of a router or destination, so that one Renew call
	// can cover all of the messages that its worker is processing.
	maxConcurrency = api.MaxBatchItems
	// maxKept limits the held messages whose claims a worker keeps.
	maxKept = 1000
)

// Causes with which a worker cancels a handler's context.
var (
	errClaimLost = errors.New("the claim was lost")
	errCancelled = errors.New("the message was cancelled")
)

// handler holds the logic that is specific to a router or a destination. The logic that they share,
// which claims messages, renews leases and records outcomes, is in [worker].
type handler interface {
	// ready blocks until the worker may claim.
	ready(ctx context.Context)
	// held returns a positive delay if m must not be handled for that long. The worker then releases m,
	// but first keeps its claim for keep, without renewing it or counting it toward the concurrency.
	held(ctx context.Context, m *storage.Message) (delay, keep time.Duration)
	// handle processes a message and returns what the broker should do with it, such as complete or
	// retry it. handle must return when ctx ends.
	handle(ctx context.Context, m *storage.Claimed) broker.Settlement
	// settled is called after the broker has recorded the outcome of a message.
	settled(s *broker.Settlement, outcome storage.Outcome)
}

// worker consumes the queue of a router or destination. It claims messages, runs the handler,
// renews the leases and reports each outcome to the broker. It behaves like a worker of the client
// libraries (rules K1-K4, K7 and K8 in docs/reference/contract.md).
type worker struct {
	*stage
	phases

	handler     handler
	concurrency int
	lostClaims  prometheus.Counter

	unfinished sync.WaitGroup
	// kept counts the jobs that have asked to keep the claim of a held message.
	kept atomic.Int32
	// ticker triggers a renewal every interval, which is about a third of the shortest lease that the
	// worker has received.
	ticker   *time.Ticker
	interval time.Duration

	mu   sync.Mutex
	jobs map[storage.Ref]*job
	// rechecksEnd is when the waiting messages would all have been tried, at one per recheckSpacing.
	rechecksEnd time.Time
}

// job is the processing of one claimed message.
type job struct {
	claim  api.ClaimRef
	cancel context.CancelCauseFunc
	// expiry cancels the job at the earliest time that its lease could end. It is a local timer, so
	// it fires even if the database is unreachable (K2).
	expiry *time.Timer
	done   chan struct{}
	// settling means that the worker has begun to report the job's outcome. lost means that the
	// worker considers the claim lost. worker.mu guards both.
	settling, lost bool
}

// runWorker claims messages from s.queue and passes them to h. It returns when the context p.intake
// has ended and every job has finished.
func runWorker(s *stage, p phases, h handler, concurrency int, lostClaims prometheus.Counter) {
	w := &worker{
		stage: s, phases: p, handler: h, concurrency: concurrency, lostClaims: lostClaims,
		interval: time.Hour, ticker: time.NewTicker(time.Hour), jobs: map[storage.Ref]*job{},
	}
	defer w.ticker.Stop()
	var renewer sync.WaitGroup
	defer renewer.Wait()
	renewing, stopRenewing := context.WithCancel(p.settle)
	defer stopRenewing()
	renewer.Go(func() { w.renewUntil(renewing) })

	s.lineage.takeTurn(func() {
		for p.intake.Err() == nil {
			for range backoff().Attempts(p.intake) {
				err := w.claim(p.intake)
				if err == nil || p.intake.Err() != nil {
					break
				}
				w.failed(p.intake, "claim failed", err)
			}
		}
	})
	w.unfinished.Wait()
}

// free returns the number of jobs that the worker may start. Only the claiming goroutine lowers it.
func (w *worker) free() int { return w.concurrency - int(w.lineage.busy.Load()) }

// claim waits until the worker can run another job, claims messages and starts a job for each. It
// asks for enough messages to reach w.concurrency.
func (w *worker) claim(ctx context.Context) error {
	for w.free() <= 0 {
		select {
		case <-w.lineage.freed:
		case <-ctx.Done():
			return nil
		}
	}

	w.handler.ready(ctx)
	res, err := w.relay.broker.Claim(ctx, w.caller(), broker.ClaimRequest{
		Queue:       w.queue,
		MaxMessages: w.free(),
		Wait:        claimWait,
		WorkerID:    api.RelayWorkerPrefix + string(w.kind) + "/" + w.name,
		Uncounted:   true,
	})
	switch {
	case err != nil:
		return err
	case res.Empty == broker.EmptyQueueUnknown: // the queue was deleted, or lost in a database restore
		_, err = w.prepareQueue(ctx, w.queue)
		return err
	case res.Empty == broker.EmptyDraining:
		// While the server is shutting down, Claim returns at once. Sleep to avoid a busy loop.
		_ = retry.Sleep(ctx, time.Second)
	}

	now := res.LeaseClock()
	for i := range res.Messages {
		m := new(res.Messages[i]) // a copy, so that a long job does not keep the other payloads in memory
		if third := max(m.Message.LeaseEnd.Sub(res.Now)/3, time.Millisecond); third < w.interval*9/10 {
			w.interval = third
			w.ticker.Reset(third)
		}
		w.start(m, m.Message.LeaseEnd.Sub(now)) //nolint:contextcheck // a job outlives the intake phase
	}
	return nil
}

// start runs a job in its own goroutine. remaining is a lower bound on the time until the message's
// lease expires.
func (w *worker) start(m *storage.Claimed, remaining time.Duration) {
	w.lineage.busy.Add(1)
	ctx, cancel := context.WithCancelCause(w.work)
	j := &job{claim: api.RefOf(*m), cancel: cancel, done: make(chan struct{})}
	j.expiry = time.AfterFunc(remaining, func() { w.lose(j) })

	w.mu.Lock()
	previous := w.jobs[m.Message.Ref]
	w.jobs[m.Message.Ref] = j
	w.mu.Unlock()

	w.unfinished.Go(func() {
		if previous != nil {
			// The message is being redelivered, so its previous claim has ended (K8).
			w.lose(previous)
			<-previous.done
		}

		freeSlot := sync.OnceFunc(w.freeSlot)
		if delay, keep := w.handler.held(ctx, &m.Message); delay > 0 {
			m.Message.Payload = nil
			w.postpone(j, &m.Message, delay, keep, freeSlot)
		} else {
			w.process(ctx, j, m)
		}

		j.expiry.Stop()
		cancel(nil)
		w.mu.Lock()
		if w.jobs[m.Message.Ref] == j {
			delete(w.jobs, m.Message.Ref)
		}
		w.mu.Unlock()
		close(j.done)
		freeSlot()
	})
}

// freeSlot lets the worker start another job.
func (w *worker) freeSlot() {
	w.lineage.busy.Add(-1)
	select {
	case w.lineage.freed <- struct{}{}:
	default:
	}
}

// postpone releases a held message, so that it becomes ready after delay. See [handler.held].
func (w *worker) postpone(j *job, m *storage.Message, delay, keep time.Duration, freeSlot func()) {
	until := w.relay.now().Add(delay)
	if keep > 0 {
		defer w.kept.Add(-1)
		if w.kept.Add(1) <= maxKept && w.beginSettlement(j) {
			freeSlot()
			_ = retry.Sleep(w.intake, keep) // a stopping stage releases the message early
		}
	}
	release := broker.Settlement{Action: storage.ActionRelease, Delay: max(0, until.Sub(w.relay.now()))}
	if text, since, ok := api.Unhandled(m); ok { // a hold neither hides nor restarts a grace period
		release.UnhandledError = text
		release.UnhandledSince = since
	}
	if !w.settleJob(j, release) {
		w.lostClaims.Inc()
	}
}

// lose interrupts a job whose claim has ended. The worker will not begin to report the job's
// outcome afterward (K3), but a report that is already in progress may still succeed.
func (w *worker) lose(j *job) {
	w.mu.Lock()
	defer w.mu.Unlock()
	j.lost = true
	j.cancel(errClaimLost)
}

// beginSettlement stops the renewal of j's lease before j's outcome is reported to the broker (K4).
// It returns false if j's claim is known to be lost.
func (w *worker) beginSettlement(j *job) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	j.settling = true
	return !j.lost
}

func (w *worker) process(ctx context.Context, j *job, m *storage.Claimed) {
	s := w.awaitRollout(ctx, &m.Message, w.handle(ctx, m))
	if s.Action == storage.ActionRetry && w.work.Err() != nil {
		s = broker.Settlement{Action: storage.ActionRelease} // the shutdown interrupted the handler
	}
	if w.settleJob(j, s) {
		return
	}
	w.lostClaims.Inc()
	if w.kind == KindDestination && s.Action == storage.ActionComplete {
		w.log.ErrorContext(ctx, "claim lost after the message was sent; it will be sent again", "message_id", j.claim.MessageID)
	} else {
		w.failed(ctx, "cannot record an outcome", fmt.Errorf("message %s: %w", j.claim.MessageID, errClaimLost))
	}
}

// handle calls the handler and turns a panic into a retry.
func (w *worker) handle(ctx context.Context, m *storage.Claimed) (s broker.Settlement) {
	defer func() {
		if p := recover(); p != nil {
			err := w.relay.telemetry.Recovered(p)
			w.failed(ctx, "internal error", err)
			s = broker.Settlement{Action: storage.ActionRetry, Error: "internal error in the relay; see the server's log"}
		}
	}()
	return w.handler.handle(ctx, m)
}

// settleJob reports the outcome s of a job to the broker and returns whether the broker recorded an
// outcome. It retries a failed call until the claim ends or the context w.settle ends. Retrying is
// safe because the broker recognizes a repeated request (S5).
func (w *worker) settleJob(j *job, s broker.Settlement) bool {
	for range backoff().Attempts(w.settle) {
		if !w.beginSettlement(j) {
			return false
		}

		s.Queue = w.queue
		s.Claim = j.claim
		s.ExistingQueuesOnly = true
		s.UnlimitedFollowUps = true

		var res storage.Settled
		err := w.withQueues(w.settle, s.FollowUps, func(c access.Caller) (err error) {
			res, _, err = w.relay.broker.SettleOne(w.settle, c, s)
			return err
		})
		switch reason := reasonOf(err); {
		case err == nil:
			w.handler.settled(&s, res.Outcome)
			return true
		case reason == api.ReasonClaimLost, reason == api.ReasonClaimSettled, reason == api.ReasonMessageNotFound:
			return false
		case len(s.FollowUps) > 0 && (reason == api.ReasonInvalidArgument || reason == api.ReasonPayloadTooLarge):
			s = w.deadLetter(CodeInvalidMessage, errors.New(api.AsError(err).Message))
		case len(s.FollowUps) > 0 && reason == api.ReasonQueueNotFound:
			s = broker.Settlement{Action: storage.ActionRetry, Error: api.AsError(err).Message}
		default:
			w.failed(w.settle, "settlement failed", err)
		}
	}
	return false
}

// renewUntil renews the leases of the running jobs at every tick until ctx ends.
func (w *worker) renewUntil(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.ticker.C:
		}
		for range backoff().Attempts(ctx) {
			err := w.renew(ctx)
			if err == nil || ctx.Err() != nil {
				break
			}
			w.failed(ctx, "renewal failed", err)
		}
	}
}

func (w *worker) renew(ctx context.Context) error {
	w.mu.Lock()
	var jobs []*job
	for _, j := range w.jobs {
		if !j.settling && !j.lost {
			jobs = append(jobs, j)
		}
	}
	w.mu.Unlock()

	if len(jobs) == 0 {
		return nil
	}

	renewals := make([]broker.Renewal, len(jobs))
	for i, j := range jobs {
		renewals[i].Claim = j.claim
	}
	res, err := w.relay.broker.Renew(ctx, w.caller(), w.queue, renewals)
	if err != nil {
		return err
	}

	for i, item := range res.Items {
		j := jobs[i]
		switch {
		case item.Err == nil:
			// Stop returns false if the job has finished, or if the timer has fired and cancelled the
			// job. The timer must not be restarted in either case.
			if j.expiry.Stop() {
				j.expiry.Reset(item.Remaining())
			}
			if item.CancelRequested {
				j.cancel(errCancelled)
			}
		case slices.Contains([]api.Reason{api.ReasonClaimLost, api.ReasonMessageNotFound}, reasonOf(item.Err)):
			w.lose(j)
		case reasonOf(item.Err) != api.ReasonClaimSettled:
			// Report the error so that the caller retries. ReasonClaimSettled is excluded because it
			// only means that the job was settled while the renewal was in progress (S12).
			err = item.Err
		}
	}
	return err
}

// caller returns the identity with which s calls the broker. Each source, router and destination
// has its own FairnessKey, so a busy one cannot starve the others. Each has at most one
// waiting claim, which is not counted, because idle stages could use up the relay's share of waiters.
func (s *stage) caller() access.Caller {
	c := s.relay.caller
	c.FairnessKey = s
	return c
}

func (s *stage) deadLetter(code string, err error) broker.Settlement {
	return broker.Settlement{Action: storage.ActionDeadLetter, ReasonCode: code, Error: s.errorText(err)}
}

// parseConcurrency validates the concurrency option of a router or destination.
func parseConcurrency(s *Section, n int) (int, error) {
	if n < 1 || n > maxConcurrency {
		return 0, s.Errorf("concurrency", "is %d; use a number from 1 to %d", n, maxConcurrency)
	}
	return n, nil
}
