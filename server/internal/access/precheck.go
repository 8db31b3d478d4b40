package access

import (
	"context"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
)

// Precheck returns an error if a call would be rejected whatever its request says: p's credential
// has ended, p has no grants, or p has used up the budget that the call draws on. A transport calls
// it before it sets memory aside for the call. rpc is for the audit log. A nil p passes.
func (ac *Control) Precheck(ctx context.Context, p *auth.Principal, rpc string, kind Budget) error {
	if p == nil {
		return nil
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
