package sqlengine

import (
	"cmp"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qLeaseTryLock statement = "lease_try_lock"
	qLeaseLock    statement = "lease_lock"
)

// lockedClaim is a claim whose row this transaction has locked.
type lockedClaim struct {
	item int // index in the request
	// leaseEnd is the lease's expiry time. It may be in the past, because expiry is checked by a
	// later statement (S13).
	leaseEnd time.Time
}

// claimRow formats a claim as one row of a JSON list argument: queue id, message id and token.
func (c *session) claimRow(h storage.HeldClaim) []any {
	return []any{h.Ref.QueueID, core.IDOf(h.Ref.Position), c.store.engine.Values.TokenText(h.Token)}
}

// claimsToLock encodes claims as the list argument of a statement that locks their messages. There
// must be at least one claim.
func (c *session) claimsToLock(claims []storage.HeldClaim) [][]any {
	rows := make([][]any, len(claims))
	for i, h := range claims {
		rows[i] = append([]any{i}, c.claimRow(h)...)
	}

	// Lock in id order.
	slices.SortFunc(rows, func(a, b []any) int { return cmp.Compare(a[2].(int64), b[2].(int64)) })
	return rows
}

// scanLockedClaims returns a function that appends a result row to *locked.
func scanLockedClaims(locked *[]lockedClaim) func(Row) error {
	return func(rows Row) error {
		var l lockedClaim
		err := rows.Scan(&l.item, &l.leaseEnd)
		l.leaseEnd = l.leaseEnd.UTC()
		*locked = append(*locked, l)
		return err
	}
}
