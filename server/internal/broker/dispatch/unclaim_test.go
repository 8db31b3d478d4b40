package dispatch

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: C15
func TestUnclaim_IsRetried(t *testing.T) {
	outage := slices.Repeat([]error{storage.ErrUnavailable}, 1000)
	for name, c := range map[string]struct {
		errs      []error
		draining  bool
		claimable bool
		within    time.Duration
	}{
		"until it succeeds":         {errs: []error{storage.ErrLocked, storage.ErrUnavailable}, claimable: true, within: time.Second},
		"long after the lease ends": {errs: outage, claimable: true, within: time.Hour},
		"briefly during a shutdown": {errs: outage, draining: true, within: time.Second},
		"after an unknown outcome":  {errs: []error{storage.ErrOutcomeUnknown}, claimable: true, within: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				f.unclaimErrs = c.errs
				d := start(t, f)
				at := f.add(0)
				got, err := d.Claim(t.Context(), request(0))
				require.NoError(t, err)
				if c.draining {
					d.Drain()
				}
				began := time.Now()
				d.Unclaim(got)
				d.Wait(t.Context())
				require.LessOrEqual(t, time.Since(began), c.within)
				require.Equal(t, c.claimable, !f.taken[at])
			})
		})
	}
}

// refundedDead is a store in which every undone claim's message is dead and has an attempt left.
type refundedDead struct {
	*fakeStore

	err      error // of Redrive
	redrives int
}

func (*refundedDead) Unclaim(context.Context, storage.UnclaimParams) (storage.UnclaimResult, error) {
	return storage.UnclaimResult{Now: time.Now()}, nil
}

func (*refundedDead) ListMessages(context.Context, storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	return storage.ListMessagesResult{Messages: []storage.Message{{MaxAttempts: 1}}}, nil
}

func (s *refundedDead) Redrive(context.Context, storage.RedriveParams) (storage.BulkResult, error) {
	if s.redrives++; s.redrives < 3 {
		return storage.BulkResult{}, s.err
	}
	return storage.BulkResult{Changed: make([]storage.Ref, 1)}, nil
}

// Rules: C20
func TestUnclaim_RedriveIsRetriedOnlyAfterATemporaryFailure(t *testing.T) {
	for err, want := range map[error]int{nil: 3, storage.ErrUnavailable: 3, storage.ErrQueueNotFound: 1} {
		synctest.Test(t, func(t *testing.T) {
			s := &refundedDead{fakeStore: newFake(), err: err}
			d := New(config(s))
			defer d.Close()
			d.Unclaim(Result{Messages: make([]storage.Claimed, 1)})
			d.Wait(t.Context())
			require.Equal(t, want, s.redrives, "after %v", err)
		})
	}
}
