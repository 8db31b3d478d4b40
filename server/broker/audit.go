package broker

import "context"

// AuthenticationFailed records a rejected credential in the audit log. A transport calls it with
// the name of the RPC and a short cause, such as "unknown token". The cause must not contain the
// credential.
func (b *Broker) AuthenticationFailed(ctx context.Context, action, cause string) {
	b.env.log.WarnContext(ctx, "authentication failed", "action", action, "cause", cause)
}
