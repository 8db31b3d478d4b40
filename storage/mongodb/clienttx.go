package mongodb

import (
	"fmt"

	"github.com/queuebox/queuebox/storage"
)

// TransactionSQL implements storage.ClientTx. It always returns storage.ErrNotSupported. On
// MongoDB, applications use package mongotx instead of SQL.
func (s *Store) TransactionSQL(string) (storage.TransactionSQL, error) {
	return storage.TransactionSQL{}, fmt.Errorf("%w: MongoDB has no SQL; use the Go package mongotx", storage.ErrNotSupported)
}
