package sqlengine

import (
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// TransactionSQL implements storage.ClientTx. Each statement calls a stored procedure.
func (s *Store) TransactionSQL(queue string) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "bytes", Millis: "integer", Time: sqlfile.EpochMillis}
	return sqlfile.ClientStatements(queue, types, func(name string) string {
		return strings.ReplaceAll(s.statements[statement(name)].source, "CALL queuebox_", "CALL "+s.engine.Qualifier+"queuebox_")
	})
}
