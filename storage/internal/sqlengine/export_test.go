package sqlengine

import (
	"context"

	"github.com/queuebox/queuebox/storage"
)

// PeekSlack exposes peekSlack.
const PeekSlack = peekSlack

// ClaimTogether runs the claims as one shared claim. The result is nil for a claim that must run alone.
func (s *Store) ClaimTogether(ctx context.Context, claims ...storage.ClaimParams) ([]*storage.ClaimResult, error) {
	claimers := make([]*claimer, len(claims))
	for i, p := range claims {
		claimers[i] = &claimer{params: p}
	}
	err := s.claimTogether(ctx, claimers)
	out := make([]*storage.ClaimResult, len(claims))
	for i, k := range claimers {
		if k.served {
			out[i] = &k.res
		}
	}
	return out, err
}

// BeforeWrite makes s call hook before each transaction.
func (s *Store) BeforeWrite(hook func()) { s.runner = hookedRunner{pool{s}, hook} }

type hookedRunner struct {
	Runner

	hook func()
}

func (r hookedRunner) Write(ctx context.Context, op string, kind TxKind, fn TxFunc) error {
	r.hook()
	return r.Runner.Write(ctx, op, kind, fn)
}
