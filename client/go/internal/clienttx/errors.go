package clienttx

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// sqlState returns the SQLSTATE of a pgx or lib/pq error, or "".
func sqlState(err error) string {
	type stated interface {
		error
		SQLState() string
	}
	if e, ok := errors.AsType[stated](err); ok {
		return e.SQLState()
	}
	return ""
}

// sqliteCode returns the primary result code of a modernc.org/sqlite error, or 0.
func sqliteCode(err error) int {
	type coded interface {
		error
		Code() int
	}
	if e, ok := errors.AsType[coded](err); ok {
		return e.Code() & 0xff
	}
	return 0
}

// mssqlNumber returns the SQL Server error number of a go-mssqldb error, or 0.
func mssqlNumber(err error) int32 {
	type numbered interface {
		error
		SQLErrorNumber() int32
	}
	if e, ok := errors.AsType[numbered](err); ok {
		return e.SQLErrorNumber()
	}
	return 0
}

// mysqlNumber returns the number of a go-sql-driver/mysql error, or 0. The driver's error type has
// no method that returns the number, so mysqlNumber reads the field by reflection to avoid
// importing the driver.
func mysqlNumber(err error) uint64 {
	for ; err != nil; err = errors.Unwrap(err) {
		v := reflect.ValueOf(err)
		if v.Kind() != reflect.Pointer || v.IsNil() || v.Elem().Kind() != reflect.Struct {
			continue
		}
		number := v.Elem().FieldByName("Number")
		state := v.Elem().FieldByName("SQLState")
		if number.IsValid() && number.CanUint() && state.IsValid() && state.Kind() == reflect.Array {
			return number.Uint()
		}
	}
	return 0
}

const (
	sqliteBusy   = 5
	sqliteLocked = 6

	mysqlDeadlock         = 1213
	mysqlLockTimeout      = 1205
	mysqlSnapshotConflict = 1020
	mysqlNoProcedure      = 1305
	mysqlInvalidArgument  = 31002

	mssqlDeadlock         = 1205
	mssqlLockTimeout      = 1222
	mssqlSnapshotConflict = 3960
	mssqlNoTransaction    = 3902
	mssqlInvalidArgument  = 51002
)

// retryable reports whether rerunning the transaction may succeed after err.
func retryable(err error) bool {
	switch sqlState(err) {
	case "40001", "40P01":
		return true
	}
	c := sqliteCode(err)
	return c == sqliteBusy || c == sqliteLocked ||
		slices.Contains([]uint64{mysqlDeadlock, mysqlLockTimeout, mysqlSnapshotConflict}, mysqlNumber(err)) ||
		slices.Contains([]int32{mssqlDeadlock, mssqlLockTimeout, mssqlSnapshotConflict}, mssqlNumber(err))
}

// RolledBack reports whether an error from COMMIT proves that the transaction was rolled back. On
// PostgreSQL, every server error proves it except connection errors, shutdown errors and 40003
// (statement_completion_unknown). On other engines, only specific error codes prove it. Returning
// false is always safe, because the caller then checks whether the transaction committed.
func RolledBack(err error) bool {
	switch state := sqlState(err); state {
	case "":
		return retryable(err) || mssqlNumber(err) == mssqlNoTransaction
	case "40003", "57P01", "57P02", "57P03":
		return false
	default:
		return len(state) < 2 || state[:2] != "08"
	}
}

// claimLost reports whether a settlement statement raised claim_lost. MySQL and SQL Server return
// no row instead.
func (s Schema) claimLost(err error) bool {
	if s.Dialect == SQLite { // its triggers can raise only text
		return err != nil && strings.Contains(err.Error(), "queuebox: claim_lost")
	}
	return sqlState(err) == "QB001"
}

// argumentProblem matches the text with which the SQL interface rejects an argument. The first
// group is the argument's name, without the suffix _ms.
var argumentProblem = regexp.MustCompile(`queuebox: (queue|payload|content_type|attributes|metadata|idempotency_key|ordering_key|` +
	`group_key|batch_key|batch_queue|after_batch|require_success|replace_pending|max_delay|` +
	`priority|delay|available_time|max_attempts|expire_time|message_id|claim_token|result|reason_code|error)_.*`)

// translate converts the rejection of an argument to an error that matches
// [queuebox.ErrInvalidArgument], and explains missing routines. It returns other errors unchanged.
func (s Schema) translate(op string, err error) error {
	if err == nil {
		return nil
	}
	if sqlState(err) == "3F000" || mysqlNumber(err) == mysqlNoProcedure {
		return fmt.Errorf("queuebox: %s: cannot find QueueBox's routines; run queuebox-server migrate, "+
			"or pass their location to WithSchema: %w", op, err)
	}
	rejected := s.Dialect == SQLite || sqlState(err) == "22023" ||
		mysqlNumber(err) == mysqlInvalidArgument || mssqlNumber(err) == mssqlInvalidArgument
	if match := argumentProblem.FindStringSubmatch(err.Error()); rejected && match != nil {
		field := strings.Replace(match[1], "delay", "delay_ms", 1)
		return InvalidArgument(op, field, "is invalid: "+strings.TrimPrefix(match[0], "queuebox: "))
	}
	return err
}

// InvalidArgument returns an error that matches queuebox.ErrInvalidArgument and names field.
func InvalidArgument(op, field, description string) *queuebox.Error {
	return &queuebox.Error{
		Op:         op,
		Reason:     queuebox.ReasonInvalidArgument,
		Metadata:   map[string]string{"field": field},
		Violations: []queuebox.FieldViolation{{Field: field, Description: description}},
	}
}
