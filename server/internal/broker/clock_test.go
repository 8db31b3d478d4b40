package broker_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

// slowStore has a clock that is an hour ahead of the local one. Its claims and renewals wait before
// and after they read that clock.
type slowStore struct {
	storage.Store
	before, after time.Duration
}

func (*slowStore) Now(context.Context) (time.Time, error) { return time.Now().Add(time.Hour), nil }

func (s *slowStore) write(ctx context.Context) time.Time {
	time.Sleep(s.before)
	defer time.Sleep(s.after)
	now, _ := s.Now(ctx)
	return now
}

func (s *slowStore) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	res, err := s.Store.Claim(ctx, p)
	res.Now = s.write(ctx)
	for i := range res.Calls[0].Messages {
		m := &res.Calls[0].Messages[i].Message
		m.ClaimTime, m.LeaseEnd = res.Now, res.Now.Add(p.Calls[0].Lease)
	}
	return res, err
}

func (s *slowStore) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	now := s.write(ctx)
	return storage.RenewResult{Now: now, Items: []storage.Renewed{{Status: storage.ItemApplied, LeaseEnd: now.Add(p.Items[0].Lease)}}}, nil
}

// Rules: R9
func TestClock_RemainingLeaseCountsOnlyTimeSinceTheGrant(t *testing.T) {
	const lease = 30 * time.Second
	for name, s := range map[string]*slowStore{
		"wait for a lock":   {before: 1200 * time.Millisecond},
		"wait for a commit": {after: 700 * time.Millisecond},
		"both":              {before: 1200 * time.Millisecond, after: 700 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := replicatest.New(t, func(c *options.Options) { s.Store, c.Store = c.Store, s })
				h.Add(1)
				claimed, err := h.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", Lease: lease})
				require.NoError(t, err)
				m := claimed.Messages[0]
				require.Equal(t, lease-s.after, m.Message.LeaseEnd.Sub(claimed.LeaseClock()))

				renewed, err := h.Renew(t.Context(), access.Caller{}, "q", []broker.Renewal{{Claim: api.RefOf(m), Lease: lease}})
				require.NoError(t, err)
				require.Equal(t, lease-s.after, renewed.Items[0].Remaining())
				time.Sleep(time.Second) // as when a stream's response also waits for a settlement
				require.Equal(t, lease-s.after-time.Second, renewed.Items[0].Remaining())
			})
		})
	}
}
