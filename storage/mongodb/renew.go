package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Renew implements storage.Messages.
func (s *Store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	return s.claimWriter.Renew(ctx, p)
}

func (d claimDriver) TryRenew(ctx context.Context, items []storage.Renewal, mode core.LockMode) (res storage.RenewResult, err error) {
	res.Items = make([]storage.Renewed, len(items))
	claims := core.Map(items, func(r storage.Renewal) storage.HeldClaim { return storage.HeldClaim{Ref: r.Ref, Token: r.Token} })
	_, res.Now, err = d.fenced(ctx, "renew", claims, mode, func(t *tx, _ *queue, i int, m *message) error {
		m.renew(&items[i], t.now)
		res.Items[i] = core.Renewed(&items[i], m.ClaimTime, m.LeaseEnd, m.mustStop())
		return nil
	}, func(i int, status storage.ItemStatus, cause storage.LostCause) {
		res.Items[i] = storage.Renewed{Status: status, Cause: cause}
	})
	return res, err
}
