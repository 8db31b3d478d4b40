package access

import (
	"time"

	"github.com/queuebox/queuebox/server/auth"
)

const (
	MinLeaseRate        = minLeaseRate
	StreamRequestBudget = streamRequestBudget
)

// FreezeRateLimits stops the token buckets from refilling.
func (ac *Control) FreezeRateLimits() {
	now := time.Now()
	ac.limits.now = func() time.Time { return now }
}

// Tokens returns the number of tokens in one of p's buckets.
func (ac *Control) Tokens(p *auth.Principal, b Budget) int {
	return int(ac.limits.bucket(p, b).TokensAt(ac.limits.now()))
}
