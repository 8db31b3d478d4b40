package mysql_test

import (
	"context"
	"crypto/tls"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"

	driversql "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mysql"
)

func dbError(number uint16, message string) error {
	return fmt.Errorf("statement: %w", &driversql.MySQLError{Number: number, Message: message})
}

// Only the listed errors prove a rollback. Any other response to COMMIT leaves the outcome unknown.
//
// Rules: D8
func TestErrors_RollbackErrors(t *testing.T) {
	proofs := []uint16{1020, 1021, 1114, 1205, 1206, 1213, 1290, 1412, 1615, 1792, 1836, 3101}
	for n := range uint16(5000) {
		want := false
		for _, p := range proofs {
			want = want || n == p
		}
		require.Equal(t, want, mysql.Errors.RolledBack(dbError(n, "x")), "%d", n)
	}
	require.True(t, mysql.Errors.RolledBack(driver.ErrBadConn), "nothing was sent")
	for _, err := range []error{
		driversql.ErrInvalidConn, driversql.ErrMalformPkt, context.Canceled, context.DeadlineExceeded, net.ErrClosed, errors.New("else"),
	} {
		require.False(t, mysql.Errors.RolledBack(err), "%v", err)
	}
}

func TestErrorClassification(t *testing.T) {
	is := map[string]func(error) bool{
		"again": mysql.Errors.Retryable, "duplicate": mysql.Errors.Duplicate, "locked": mysql.Errors.LockTimeout,
		"schema": mysql.Errors.Schema, "broken": mysql.Errors.Broken, "unavailable": mysql.Errors.Unavailable,
	}
	for n, want := range map[uint16][]string{
		1020: {"again"}, 1213: {"again"}, 1467: {"again"}, 3101: {"again"}, 1062: {"duplicate"}, 1205: {"locked"}, 3572: {"locked"},
		1146: {"schema"}, 1054: {"schema"}, 1049: {"schema"},
		1040: {"unavailable"}, 1203: {"unavailable"}, 1226: {"unavailable"}, 1290: {"unavailable"}, 1836: {"unavailable"},
		1792: {"unavailable"}, 1317: {"unavailable"}, 3024: {"unavailable"}, 1969: {"unavailable"}, 1045: {"unavailable"},
		1021: {"unavailable"}, 1114: {"unavailable"}, 1030: {"unavailable"}, 1047: {"unavailable"},
		1053: {"broken", "unavailable"}, 1927: {"broken", "unavailable"}, 3169: {"broken", "unavailable"}, 4031: {"broken", "unavailable"},
		1064: {}, 1142: {}, 1366: {}, 1406: {}, 1690: {}, 4025: {},
	} {
		for name, classify := range is {
			require.Equal(t, slices.Contains(want, name), classify(dbError(n, "x")), "%d is %s", n, name)
		}
	}
	for _, err := range []error{driver.ErrBadConn, driversql.ErrInvalidConn} {
		require.True(t, mysql.Errors.Broken(err))
		require.True(t, mysql.Errors.Unavailable(err))
	}
}

// If special characters in the URL's password are not percent-encoded, the error must say so
// instead of reporting a missing database.
func TestUnencodedPassword(t *testing.T) {
	for _, password := range []string{"se#cret", "se@cr#et/x", "se/cret", "se?cret", "se cret", "se%cret"} {
		err := mysql.CheckURL("mysql://u:" + password + "@db/q")
		require.ErrorContains(t, err, "percent-encoded")
		require.NotContains(t, err.Error(), "cret")
	}
	require.NoError(t, mysql.CheckURL("mysql://u:p%40ss%2Fw%23r%3Fd%25%20@db/q"))
}

// Certificate options are rejected if the TLS mode would ignore them.
func TestErrors_RejectsIgnoredCertificateOptions(t *testing.T) {
	for _, query := range []string{"tls=preferred&ca=/x", "tls=skip-verify&server-name=db", "tls=false&ca=/x"} {
		require.ErrorContains(t, mysql.CheckURL("mysql://u@db/q?"+query), "require tls=true", query)
	}
	require.ErrorContains(t, mysql.CheckURL("mysql://u@db/q?tls=false&cert=/x&key=/y"), "remove tls=false")
	require.NoError(t, mysql.CheckURL("mysql://u@db/q?server-name=other"))
}

// Errors must not expose row values, users or hosts.
func TestErrorRedaction(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{dbError(1062, "Duplicate entry 'it's secret' for key 'queue_name'"), "Duplicate entry '…' (error 1062)"},
		{dbError(1045, "Access denied for user 'secret'@'secret.example' (using password: YES)"), "Access denied for user '…' (using password: YES) (error 1045); check the user and password in the URL, and the account's host and TLS requirements"},
		{dbError(1142, "INSERT command denied to user 'secret'@'secret' for table `q`.`message`"), "INSERT command denied to user '…' for table `q`.`message` (error 1142); grant the missing privileges: see \"Privileges\" in docs/reference/mysql.md"},
		{dbError(1366, "Incorrect string value: '\\xFFsecret\nsecret' for column"), "Incorrect string value: '…' for column (error 1366)"},
		{dbError(1064, "You have an error near 'FORM message WHERE name = 'secret' AND' at line 1"), "You have an error near 'FORM message WHERE name = … (error 1064)"},
		{dbError(1146, "Table 'q.message' doesn't exist"), "Table 'q.message' doesn't exist (error 1146)"},
		{&net.OpError{Op: "dial", Err: &net.DNSError{Err: "no such host", Name: "secret.example", IsNotFound: true}}, "connection failed: no such host"},
		{fmt.Errorf("secret: %w", &tls.CertificateVerificationError{Err: errors.New("secret")}), "connection failed: cannot verify the database's certificate; check the URL's host, ca and server-name: see docs/reference/mysql.md"},
		{driversql.ErrPktTooLarge, "the statement exceeds max_allowed_packet; raise that setting or send less data"},
		{driversql.ErrNoTLS, "cannot connect: the database does not support TLS; enable TLS on the database or remove tls from the URL"},
		{driversql.ErrInvalidConn, "connection lost, or the server is not MySQL or MariaDB: invalid connection"},
		{&net.OpError{Op: "read", Net: "tcp", Addr: &net.TCPAddr{}, Err: errors.New("reset")}, "connection failed: reset"},
	} {
		got := mysql.Errors.Redact(c.err).Error()
		require.Equal(t, c.want, got)
		require.NotContains(t, got, "secret")
	}
	err := mysql.Errors.Redact(dbError(1213, "Deadlock found when trying to get lock; try restarting transaction"))
	require.True(t, mysql.Errors.Retryable(err), "redaction must preserve the error number")
}
