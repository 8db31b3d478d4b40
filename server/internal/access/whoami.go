package access

import (
	"cmp"
	"context"
	"slices"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
)

// WhoAmI returns a copy of the caller's principal with the limits that are in effect. A zero limit
// means that none is configured. A caller without a principal has no name and the admin role on all
// queues. WhoAmI needs no role and does not use the database.
func (ac *Control) WhoAmI(ctx context.Context, c Caller) (p auth.Principal, err error) {
	defer api.WrapError(ctx, &err)
	if _, err := ac.Begin(ctx, &c, actWhoAmI); err != nil {
		return p, err
	}
	if c.Principal == nil {
		return auth.Principal{Grants: auth.Unrestricted("").Grants}, nil
	}
	p = *c.Principal
	p.Grants = slices.Clone(p.Grants)
	own, defaults := p.Limits, ac.cfg.PrincipalLimits
	quotas, _ := ac.Quotas(c.Principal)
	p.Limits = auth.Limits{
		Rate: max(0, cmp.Or(own.Rate, defaults.Rate)), Waiters: max(0, cmp.Or(own.Waiters, defaults.Waiters)),
		Streams: max(0, cmp.Or(own.Streams, defaults.Streams)), Queues: max(0, quotas.Queues), Messages: max(0, quotas.Messages),
	}
	return p, nil
}
