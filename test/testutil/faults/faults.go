// Package faults injects failures into a [storage.Store], so that tests can simulate an outage, a
// lost commit response or a slow call. For example,
//
//	s := faults.Wrap(inner)
//	s.Inject(faults.Settle, faults.Fault{DropResponse: true, Times: 1})
//
// makes the next Settle commit and then return [storage.ErrOutcomeUnknown], as if the connection
// had dropped during COMMIT.
package faults

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// Method identifies a [storage.Store] method.
type Method = storeop.Op

// Any matches every method that takes a context, but a fault injected for a specific method takes
// precedence.
const Any Method = 0

// Methods for [Store.Inject].
const (
	Enqueue        = storeop.Enqueue
	Claim          = storeop.Claim
	Unclaim        = storeop.Unclaim
	ProbeReady     = storeop.ProbeReady
	QuietQueues    = storeop.QuietQueues
	Renew          = storeop.Renew
	Settle         = storeop.Settle
	CheckClaims    = storeop.CheckClaims
	Notify         = storeop.Notify
	Listen         = storeop.Listen
	Now            = storeop.Now
	Ready          = storeop.Ready
	Maintain       = storeop.Maintain
	CreateQueue    = storeop.CreateQueue
	GetQueue       = storeop.GetQueue
	DeleteQueue    = storeop.DeleteQueue
	ClearDeleted   = storeop.ClearDeleted
	GetQueueByID   = storeop.GetQueueByID
	ListQueues     = storeop.ListQueues
	UpdateQueue    = storeop.UpdateQueue
	SetPaused      = storeop.SetPaused
	QueueStats     = storeop.QueueStats
	LiveStats      = storeop.LiveStats
	PutRecord      = storeop.PutRecord
	GetRecords     = storeop.GetRecords
	ListRecords    = storeop.ListRecords
	CountRecords   = storeop.CountRecords
	RecordVersions = storeop.RecordVersions
	SampleQueue    = storeop.SampleQueue
	GetMessage     = storeop.GetMessage
	ListMessages   = storeop.ListMessages
	Sweep          = storeop.Sweep
	Retain         = storeop.Retain
	Cancel         = storeop.Cancel
	CancelMessages = storeop.CancelMessages
	SweepKeys      = storeop.SweepKeys
	Explain        = storeop.Explain
	Revoke         = storeop.Revoke
	Redrive        = storeop.Redrive
	Purge          = storeop.Purge
	Reschedule     = storeop.Reschedule
	FindByKey      = storeop.FindByKey
	Unfinished     = storeop.Unfinished
	Ingest         = storeop.Ingest
	CountRefused   = storeop.CountRefused
	ApplyMarks     = storeop.ApplyMarks
)

// Fault describes how a call fails. The zero Fault has no effect.
type Fault struct {
	// After is the number of calls to let through before the fault applies.
	After int
	// Times is the number of calls to affect; 0 means all calls until the fault is cleared.
	Times int
	// Delay sleeps before forwarding the call. If the context is done first, the call is not
	// forwarded and returns ErrUnavailable.
	Delay time.Duration
	// Hang blocks until the context is done, without forwarding the call. The error wraps
	// ErrUnavailable and the context's cause.
	Hang bool
	// Refuse returns ErrUnavailable without forwarding the call.
	Refuse bool
	// Err, if set, is returned without forwarding the call.
	Err error
	// DelayAfter sleeps after forwarding the call. If the context is done first, a successful
	// call returns ErrOutcomeUnknown.
	DelayAfter time.Duration
	// DropResponse simulates a lost response. The wrapped store executes the call, but the caller gets
	// ErrOutcomeUnknown.
	DropResponse bool
	// DropRequest simulates a lost request. The wrapped store is not called, and the caller gets
	// ErrOutcomeUnknown, as with DropResponse.
	DropRequest bool
	// OnCall, if set, runs at the start of each affected call. Tests use it to synchronize with
	// the call instead of sleeping.
	OnCall func()
}

// Store is a [storage.Store] that applies injected faults. It is safe for concurrent use.
type Store struct {
	storage.Store

	mu     sync.Mutex
	faults map[Method]*armed
	calls  map[Method]int
}

type armed struct {
	Fault

	skipped   int
	triggered int
}

// Wrap returns a Store that forwards every call to inner until a fault is injected.
func Wrap(inner storage.Store) *Store {
	s := &Store{faults: map[Method]*armed{}, calls: map[Method]int{}}
	s.Store = intercept.Wrap(inner, s.hook)
	return s
}

// Inject sets the fault for a method, replacing any previous one.
func (s *Store) Inject(m Method, f Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[m] = &armed{Fault: f}
}

// Clear removes the faults for the given methods, or all faults if none is given. It does not
// unblock calls that are already hanging or delayed.
func (s *Store) Clear(methods ...Method) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(methods) == 0 {
		clear(s.faults)
		return
	}
	for _, m := range methods {
		delete(s.faults, m)
	}
}

// Calls returns the number of calls to m, including failed ones. If m is [Any], it returns the
// total for all methods.
func (s *Store) Calls(m Method) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.calls[m]
}

// pick counts the call and returns the fault that applies to it, if any.
func (s *Store) pick(m Method) (Fault, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls[m]++
	s.calls[Any]++
	for _, name := range []Method{m, Any} {
		a, ok := s.faults[name]
		if !ok {
			continue
		}
		if a.skipped < a.After {
			a.skipped++
			continue
		}
		if a.Times > 0 && a.triggered == a.Times {
			continue
		}
		a.triggered++
		return a.Fault, true
	}
	return Fault{}, false
}

func (s *Store) hook(ctx context.Context, m Method, call func() error) error {
	f, ok := s.pick(m)
	if !ok {
		return call()
	}
	if f.OnCall != nil {
		f.OnCall()
	}
	if err := wait(ctx, f.Delay); err != nil {
		return unavailable(m, err)
	}
	switch {
	case f.Hang:
		<-ctx.Done()
		return unavailable(m, context.Cause(ctx))
	case f.Err != nil:
		return fmt.Errorf("%s: injected: %w", m, f.Err)
	case f.Refuse:
		return fmt.Errorf("%s: injected: %w", m, storage.ErrUnavailable)
	case f.DropRequest:
		return fmt.Errorf("%s: injected: %w", m, storage.ErrOutcomeUnknown)
	}
	err := call()
	if waitErr := wait(ctx, f.DelayAfter); waitErr != nil && err == nil {
		// The call committed, but the caller gave up before receiving the result.
		return fmt.Errorf("%s: injected: %w: %w", m, storage.ErrOutcomeUnknown, waitErr)
	}
	if f.DropResponse {
		return fmt.Errorf("%s: injected: %w", m, storage.ErrOutcomeUnknown)
	}
	return err
}

func unavailable(m Method, cause error) error {
	return fmt.Errorf("%s: injected: %w: %w", m, storage.ErrUnavailable, cause)
}

// wait sleeps for d. It returns the context's cause if ctx is done first.
func wait(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
