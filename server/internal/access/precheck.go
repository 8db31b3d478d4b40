package access

import (
	"context"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
)

// Precheck returns an error if the broker would reject a call of the named RPC whatever its request
// says: p's credential has ended, p has no grants, or p is over its rate limit. A transport calls
// it before it sets memory aside for the call. A nil p passes.
func (ac *Control) Precheck(ctx context.Context, p *auth.Principal, rpc string) error {
	if p == nil {
		return nil
	}
	kind := callBudget
	switch rpc {
	case "Renew", "BatchRenew":
		kind = renewBudget
	case "Complete", "Retry", "DeadLetter", "Release", "BatchSettle":
		kind = settleBudget
	}
	err := ac.CheckCredential(ctx, &Caller{Principal: p})
	if err == nil && len(p.Grants) == 0 {
		err = api.Errorf(api.ReasonPermissionDenied, "principal %q has no grants; ask the server's operator for a role", p.Name)
	}
	if bucket := ac.limits.bucket(p, kind); err == nil && bucket != nil && bucket.TokensAt(ac.limits.now()) < 1 {
		if err = ac.limits.allow(p, kind); err != nil {
			ac.auditLog.countRefusal(p, err.Metadata["limit"])
		}
	}
	if err == nil {
		return nil
	}
	ac.auditLog.rejected(ctx, p, rpc, "", err.Reason, err.Message)
	return err
}
