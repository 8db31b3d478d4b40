package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
)

// ListIncoming implements storage.ClientTx.
func (s *Store) ListIncoming(context.Context, storage.IncomingFilter) ([]storage.Incoming, error) {
	return nil, storage.ErrNotSupported
}

// CountRefused implements storage.ClientTx.
func (s *Store) CountRefused(context.Context) (map[string]int64, error) {
	return nil, storage.ErrNotSupported
}

// ResolveRefused implements storage.ClientTx.
func (s *Store) ResolveRefused(context.Context, storage.RefusedParams) (storage.RefusedResult, error) {
	return storage.RefusedResult{}, storage.ErrNotSupported
}
