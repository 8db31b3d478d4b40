package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
)

// Rules: A12
func TestRedact_DataExceptionsQuoteNoValue(t *testing.T) {
	err := redact(&pgconn.PgError{Code: "22P02", Message: `invalid input syntax for type bigint: "canary"`, Detail: "canary"})
	require.EqualError(t, err, "invalid input syntax for type bigint… (SQLSTATE 22P02)")
}
