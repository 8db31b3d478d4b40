package postgres

import (
	"context"
)

type keyNameArgs struct {
	QueueID int64
	Name    string
}

// HasPending implements storage.Inspector.
func (s *Store) HasPending(ctx context.Context, queueID int64, orderingKey string) (pending bool, err error) {
	err = s.read(ctx, "has pending", s.sql.KeyPending.one(keyNameArgs{QueueID: queueID, Name: orderingKey}, &pending))
	return pending, err
}
