package mssql

import (
	"context"
	"crypto/tls"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	mssqldb "github.com/microsoft/go-mssqldb"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// For each SQL Server error number, exactly the listed classifier methods must return true. An
// error that matches none of them is treated as an internal error.
//
// Rules: D8
func TestError_Classification(t *testing.T) {
	const (
		rolledBack = 1 << iota
		again
		duplicate
		lockTimeout
		broken
		schema
		unavailable
	)
	dbError := func(n int32) error { return fmt.Errorf("statement: %w", mssqldb.Error{Number: n, Message: "text"}) }
	classify := func(err error) (out int) {
		m := classifier{}
		for bit, yes := range map[int]bool{
			rolledBack: m.RolledBack(err), again: m.Retryable(err), duplicate: m.Duplicate(err), lockTimeout: m.LockTimeout(err),
			broken: m.Broken(err), schema: m.Schema(err), unavailable: m.Unavailable(err),
		} {
			if yes {
				out |= bit
			}
		}
		return out
	}
	for n, want := range map[int32]int{
		0:    unavailable,
		102:  0, // syntax error
		547:  0, // constraint violation
		2628: 0, // string truncation
		1205: rolledBack | again, 3960: rolledBack | again, 41302: rolledBack | again, 41305: rolledBack | again, 41325: rolledBack | again,
		601: again, 605: again,
		1222: rolledBack | lockTimeout,
		2601: duplicate, 2627: duplicate,
		207: schema, 208: schema,
		229:  0,
		3902: rolledBack | unavailable, 3930: rolledBack | unavailable, 3998: rolledBack | unavailable, 3903: unavailable,
		4060: unavailable, 4063: unavailable, 4064: unavailable, 18456: unavailable, 18452: unavailable, 18486: unavailable, 916: unavailable, 40615: unavailable,
		10928: unavailable, 10929: unavailable, 10936: unavailable, 40501: unavailable, 40613: unavailable,
		49918: unavailable, 49919: unavailable, 49920: unavailable,
		1105: rolledBack | unavailable, 1101: rolledBack | unavailable, 40544: rolledBack | unavailable,
		9002: unavailable, 701: unavailable, 1204: unavailable,
		3906: rolledBack | unavailable, 976: unavailable, 978: unavailable, 983: unavailable,
		20: unavailable | broken, 64: unavailable | broken, 121: unavailable | broken, 233: unavailable | broken,
		10053: unavailable | broken, 10054: unavailable | broken, 10060: unavailable | broken,
		596: unavailable | broken, 6005: unavailable | broken, 40197: unavailable | broken,
	} {
		require.Equal(t, want, classify(dbError(n)), n)
	}
	require.Equal(t, lockTimeout, classify(fmt.Errorf("claim: %w", sqlengine.ErrBusy)))
	require.Equal(t, again, classify(&lockError{code: lockVictim}))
	require.Equal(t, unavailable, classify(&lockError{code: lockCancelled}))
	require.Zero(t, classify(&lockError{code: -999}))
	require.Equal(t, unavailable|broken, classify(mssqldb.StreamError{InnerError: io.EOF}))
	require.Equal(t, unavailable|broken, classify(mssqldb.ServerError{}))
	require.Equal(t, unavailable|broken, classify(mssqldb.Error{Number: 7105, Class: 22}))
	require.Equal(t, unavailable|broken, classify(mssqldb.Error{Number: 605, Class: 21}), "the page is corrupt")
	require.Equal(t, unavailable|broken, classify(driver.ErrBadConn))
	require.Equal(t, rolledBack, classify(&rolledBackError{err: errFailed}))
	require.Zero(t, classify(errors.New("anything")))
}

// Errors must not expose row values, logins, hosts or database names.
func TestErrorRedaction(t *testing.T) {
	dbError := func(n int32, text string) error { return mssqldb.Error{Number: n, State: 2, Message: text} }
	for _, c := range []struct {
		err  error
		want string
	}{
		{
			dbError(2627, "Violation of UNIQUE KEY constraint 'queue_name'. Cannot insert duplicate key in object 'queuebox.queue'. The duplicate key value is (0x736563726574)."),
			"Violation of UNIQUE KEY constraint '…'. The duplicate key value is (…). (error 2627, state 2)",
		},
		{dbError(18456, "login error: Login failed for user 'secret'."), "login error: Login failed for user '…'. (error 18456, state 2); check the login and password in the URL; the SQL Server log has details"},
		{dbError(4060, `Cannot open database "secret" requested by the login. The login failed.`), `Cannot open database "…" requested by the login. The login failed. (error 4060, state 2)`},
		{dbError(2628, "String or binary data would be truncated in table 't', column 'c'. Truncated value: 'it's secret'."), "String or binary data would be truncated in table '…'. (error 2628, state 2)"},
		{dbError(208, "Invalid object name 'queuebox.queue'."), "Invalid object name 'queuebox.queue'. (error 208, state 2)"},
		{
			dbError(229, "The SELECT permission was denied on the object 'queue', database 'd', schema 'queuebox'."),
			`The SELECT permission was denied on the object 'queue', database 'd', schema 'queuebox'. (error 229, state 2); grant the missing privileges: see "Privileges" in docs/reference/sqlserver.md`,
		},
		{&net.DNSError{Name: "secret", IsNotFound: true}, "connection failed: no such host"},
		{fmt.Errorf("dial secret: %w", os.NewSyscallError("connect", syscall.ECONNREFUSED)), "connection failed: connection refused"},
		{
			fmt.Errorf("secret: %w", &tls.CertificateVerificationError{Err: errors.New("secret")}),
			"connection failed: cannot verify the database's certificate; check the URL's host, certificate and hostnameincertificate: see docs/reference/sqlserver.md",
		},
		{&net.OpError{Op: "read", Net: "tcp", Addr: &net.UnixAddr{Name: "secret"}, Err: io.EOF}, "connection failed: EOF"},
		{context.DeadlineExceeded, "connection failed: timeout: context deadline exceeded"},
		{&lockError{procedure: "sp_getapplock", code: lockVictim}, "sp_getapplock: deadlock victim (code -3)"},
	} {
		got := classifier{}.Redact(c.err)
		require.EqualError(t, got, c.want)
		require.NotContains(t, got.Error(), "secret")
	}
}

func TestWrapError(t *testing.T) {
	dbError := func(n int32) error { return mssqldb.Error{Number: n, Message: "text 'secret'"} }
	for _, n := range []int32{4060, 18456, 40613, 1222, 1205, 0} {
		require.ErrorIs(t, wrapError("open", dbError(n)), storage.ErrUnavailable, n)
	}
	require.ErrorContains(t, wrapError("open", dbError(4060)), "run CREATE DATABASE")
	require.ErrorIs(t, wrapError("open", dbError(208)), storage.ErrSchema)
	require.ErrorIs(t, wrapError("open", io.EOF), storage.ErrUnavailable)
	err := wrapError("open", dbError(102))
	require.NotErrorIs(t, err, storage.ErrUnavailable)
	require.NotContains(t, err.Error(), "secret")
	require.ErrorIs(t, wrapError("open", fmt.Errorf("check: %w", storage.ErrNoSchema)), storage.ErrNoSchema)
}
