package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
)

// LargestGroups implements storage.Inspector.
func (s *Store) LargestGroups(context.Context, int64, int) ([]storage.GroupStats, error) {
	return nil, storage.ErrNotSupported
}
