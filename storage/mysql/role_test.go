package mysql_test

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// grants holds the minimum privileges for a replica, as documented in docs/reference/mysql.md.
const grants = "GRANT SELECT, INSERT, UPDATE, DELETE ON @.* TO %"

// migrateGrants holds the additional privileges that Migrate needs.
const migrateGrants = "GRANT CREATE, ALTER, DROP, INDEX, REFERENCES, CREATE ROUTINE, ALTER ROUTINE, EXECUTE ON @.* TO %"

// createAccount creates a database account, runs the GRANT statements and returns the account's
// URL. In the statements, % stands for the account and @ for the database.
func createAccount(t *testing.T, raw string, statements ...string) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	var random [6]byte
	_, _ = rand.Read(random[:])
	name := "queuebox_" + hex.EncodeToString(random[:])
	const password = "not-a-secret"
	db := connectServer(t, raw)
	db.SetMaxOpenConns(1)
	ctx := context.WithoutCancel(t.Context())
	_, err = db.ExecContext(ctx, "SET SESSION TRANSACTION READ WRITE") // the server default may be read-only
	require.NoError(t, err)
	_, err = db.ExecContext(ctx, "CREATE USER "+name+" IDENTIFIED BY '"+password+"'")
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = db.ExecContext(ctx, "DROP USER "+name) }) // A private server may already have stopped.
	for _, text := range statements {
		text = strings.ReplaceAll(inDatabase(text, strings.TrimPrefix(u.Path, "/")), "%", name)
		_, err = db.ExecContext(ctx, text)
		require.NoError(t, err)
	}
	u.User = url.UserPassword(name, password)
	return u.String()
}

// inDatabase replaces @ with the database name.
func inDatabase(text, database string) string { return strings.ReplaceAll(text, "@", database) }

// A replica needs only DML privileges if another account runs the migrations.
func TestRole_LeastPrivilegeRole(t *testing.T) {
	d := emptyDatabase(t)
	noDDL := createAccount(t, d.url, grants)
	u, err := url.Parse(noDDL)
	require.NoError(t, err)
	_, _, err = mysql.Migrate(t.Context(), mysql.Config{URL: noDDL})
	require.Error(t, err)
	require.ErrorContains(t, err, `see "Privileges" in docs/reference/mysql.md`)
	require.NotContains(t, err.Error(), "not-a-secret")
	require.NotContains(t, err.Error(), u.User.Username())
	_, to, err := mysql.Migrate(t.Context(), mysql.Config{URL: createAccount(t, d.url, grants, migrateGrants)})
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), to)
	restricted := mysql.Config{URL: createAccount(t, d.url, grants)}
	from, to, err := mysql.Migrate(t.Context(), restricted)
	require.NoError(t, err, "a no-op migration must not need DDL privileges")
	require.Equal(t, from, to)
	s := open(t, restricted)
	smokeTest(t, s, "restricted")
	_, err = mysql.Open(t.Context(), mysql.Config{URL: createAccount(t, d.url)})
	require.ErrorIs(t, err, storage.ErrUnavailable, "no privileges")
	reader := open(t, mysql.Config{URL: createAccount(t, d.url, "GRANT SELECT ON @.* TO %")})
	_, err = reader.CreateQueue(t.Context(), "denied", settings(), 0)
	require.ErrorContains(t, err, `see "Privileges" in docs/reference/mysql.md`)
}
