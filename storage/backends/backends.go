// Package backends opens a store from a URL. It links every database driver, so only commands and
// tests should import it. The supported URL forms are:
//
//	sqlite:///absolute/path
//	sqlite://relative/path
//	postgres://user:password@host:port/database (or postgresql://)
//	mysql://user:password@host:port/database (or mariadb://)
//	sqlserver://user:password@host:port?database=name
//	mongodb://user:password@host:port/database (or mongodb+srv://)
//
// On PostgreSQL and SQL Server, the parameter schema=name selects a schema other than queuebox.
package backends

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/doctor"
	"github.com/queuebox/queuebox/storage/mongodb"
	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// ErrURL indicates an invalid storage URL. Errors that wrap it never contain credentials.
var ErrURL = errors.New("storage URL")

// backend holds the entry points of one backend package.
type backend struct {
	checkURL     func(string) error
	open         func(context.Context, storage.Config) (storage.Store, error)
	migrate      func(context.Context, storage.Config) (from, to int64, err error)
	migrationSQL func(context.Context, storage.Config) (string, error)
	diagnose     func(context.Context, storage.Config) ([]storage.Finding, error)
}

func backendOf(storageURL string) (backend, error) {
	switch scheme(storageURL) {
	case "sqlite":
		return backend{checkSQLiteURL, opener(onSQLite(sqlite.Open)), migrateSQLite, onSQLite(sqlite.MigrationSQL), onSQLite(sqlite.Diagnose)}, nil
	case "postgres", "postgresql":
		return backend{postgres.CheckURL, opener(postgres.Open), postgres.Migrate, postgres.MigrationSQL, postgres.Diagnose}, nil
	case "mysql", "mariadb":
		return backend{mysql.CheckURL, opener(mysql.Open), mysql.Migrate, mysql.MigrationSQL, mysql.Diagnose}, nil
	case "sqlserver":
		return backend{mssql.CheckURL, opener(mssql.Open), mssql.Migrate, mssql.MigrationSQL, mssql.Diagnose}, nil
	case "mongodb", "mongodb+srv":
		return backend{mongodb.CheckURL, opener(mongodb.Open), mongodb.Migrate, mongodb.MigrationSQL, mongodb.Diagnose}, nil
	default:
		return backend{}, unknownScheme(storageURL)
	}
}

// opener adapts an Open function that returns a concrete store.
func opener[S storage.Store](open func(context.Context, storage.Config) (S, error)) func(context.Context, storage.Config) (storage.Store, error) {
	return func(ctx context.Context, c storage.Config) (storage.Store, error) {
		s, err := open(ctx, c)
		if err != nil {
			return nil, err
		}
		return s, nil
	}
}

// Open connects to the database. The caller must close the store.
func Open(ctx context.Context, c storage.Config) (storage.Store, error) {
	if c.ListenURL != "" && !strings.HasPrefix(scheme(c.URL), "postgres") {
		return nil, fmt.Errorf("%w: only PostgreSQL uses a listen URL; remove --listen-url", ErrURL)
	}
	if c.CurrentURL != nil {
		c.URL = c.CurrentURL()
	}
	b, err := backendOf(c.URL)
	if err != nil {
		return nil, err
	}
	return b.open(ctx, c)
}

// Temporary reports whether the error with which [Open] failed may end by itself, as when the
// database is starting or has no free connection. For a SQLite file, only a lock can.
func Temporary(storageURL string, err error) bool {
	if File(storageURL) != "" {
		return errors.Is(err, storage.ErrLocked)
	}
	return core.Temporary(err) || errors.Is(err, driver.ErrBadConn)
}

// MigrateResult holds the schema versions before and after a migration.
type MigrateResult struct {
	From int64
	To   int64
}

// Migrate applies pending schema migrations to the database.
func Migrate(ctx context.Context, c storage.Config) (MigrateResult, error) {
	b, err := backendOf(c.URL)
	if err != nil {
		return MigrateResult{}, err
	}
	from, to, err := b.migrate(ctx, c)
	return MigrateResult{From: from, To: to}, err
}

// Diagnose examines the database without changing it. It returns at least one finding for each
// check. A database that is unreachable, or that [Open] would refuse, yields a finding with
// [storage.SeverityFault]. An error means that c is invalid.
func Diagnose(ctx context.Context, c storage.Config) ([]storage.Finding, error) {
	b, err := backendOf(c.URL)
	if err != nil {
		return nil, err
	}
	findings, err := b.diagnose(ctx, c)
	for i, f := range findings {
		if c.AllowUnsafeDurability && f.Check == doctor.Durability && f.Severity == storage.SeverityFault {
			findings[i].Severity = storage.SeverityWarning
		}
	}
	return findings, err
}

// MigrationSQL returns the statements that [Migrate] would run, as a script for the database's
// command-line client. It changes nothing. The script is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, c storage.Config) (string, error) {
	b, err := backendOf(c.URL)
	if err != nil {
		return "", err
	}
	return b.migrationSQL(ctx, c)
}

// Check validates storageURL without connecting. Any error wraps [ErrURL].
func Check(storageURL string) error {
	b, err := backendOf(storageURL)
	if err != nil {
		return err
	}
	err = b.checkURL(storageURL)
	// An @ after the host is valid in a parameter's value. Anywhere else, or in an invalid URL, the
	// usual cause is an unescaped /, ? or # in the password, parts of which err may quote.
	afterHost := hostPrefix.ReplaceAllString(storageURL, "")
	path, query, _ := strings.Cut(afterHost, "?")
	misplaced := strings.Contains(path+parameterValue.ReplaceAllString(query, ""), "@")
	switch {
	case scheme(storageURL) != "sqlite" && (misplaced || (err != nil && strings.Contains(afterHost, "@"))):
		return fmt.Errorf("%w: the URL is invalid and has an @ after the host; special characters in the user name, password, "+
			"database name and parameters must be percent-encoded (%%2F is /, %%3F is ?, %%23 is #, %%40 is @)", ErrURL)
	case err != nil && !errors.Is(err, ErrURL):
		return fmt.Errorf("%w: %w", ErrURL, err)
	}
	return err
}

// CheckReplacement reports whether an open store that uses the URL previous can use next for its new
// connections. Only the credentials may differ: with another host or database, the store would
// divide its calls between two databases. Any error wraps [ErrURL].
func CheckReplacement(previous, next string) error {
	if withoutCredentials(previous) != withoutCredentials(next) {
		return fmt.Errorf("%w: it is incomplete, or more than its user and password has changed; "+
			"to use another host, database or parameter, restart the server", ErrURL)
	}
	return Check(next)
}

// withoutCredentials empties the user information and the parameters that can hold credentials.
func withoutCredentials(storageURL string) string {
	if scheme(storageURL) == "sqlite" {
		return storageURL
	}
	storageURL = userInfo.ReplaceAllString(storageURL, "${1}@")
	return credentialParameter.ReplaceAllString(storageURL, "${1}")
}

var (
	userInfo            = regexp.MustCompile(`^([^/]*//)[^/?#]*@`)
	credentialParameter = regexp.MustCompile(`(?i)([?&](?:user|password|sslpassword|tlsCertificateKeyFilePassword|authMechanismProperties)=)[^&#]*`)
)

var (
	hostPrefix     = regexp.MustCompile(`^[^/]*(//[^/?#]*)?`)
	parameterValue = regexp.MustCompile(`=[^&#]*`)
)

// File returns the path of the database file if storageURL is a valid SQLite URL, and "" otherwise.
func File(storageURL string) string {
	if scheme(storageURL) != "sqlite" {
		return ""
	}
	cfg, err := sqliteConfig(storage.Config{URL: storageURL})
	if err != nil {
		return ""
	}
	return cfg.Path
}

func scheme(storageURL string) string {
	s, _, ok := strings.Cut(storageURL, ":")
	if !ok || strings.Contains(s, "=") { // a key=value connection string may contain a password
		return ""
	}
	return strings.ToLower(s)
}

// unknownScheme returns the error for a URL with a missing or unsupported scheme. The error quotes
// only the scheme, because the rest of the URL may contain a password. A bare SQLite file name is
// safe to quote, so in that case the error suggests the correct URL.
func unknownScheme(storageURL string) error {
	if scheme(storageURL) == "" && !strings.ContainsAny(storageURL, " @=?") {
		switch filepath.Ext(storageURL) {
		case ".db", ".sqlite", ".sqlite3":
			return fmt.Errorf("%w: the scheme is missing; for the SQLite file write sqlite://%s", ErrURL, storageURL)
		}
	}
	// Other tools write schemes such as postgresql+psycopg, mysql2 and jdbc:sqlserver. They are not
	// accepted, because their paths and parameters can mean something else.
	if m := otherScheme.FindStringSubmatch(strings.ToLower(storageURL)); m != nil {
		return fmt.Errorf("%w: scheme %q is not supported; write %s", ErrURL, scheme(storageURL), urlForms[m[1]])
	}
	return fmt.Errorf("%w: scheme %q is not one of sqlite, postgres, postgresql, mysql, mariadb, sqlserver, mongodb, mongodb+srv; "+
		"use a URL such as %s, %s or %s", ErrURL, scheme(storageURL), postgresForm, mysqlForm, mssqlForm)
}

var (
	otherScheme = regexp.MustCompile(`^(?:jdbc:|r2dbc:)?(sqlite|file|postg|pg|mysql|maria|mssql|sqlserver|mongo)[\w+-]*:`)
	urlForms    = map[string]string{
		"sqlite": sqliteForms, "file": sqliteForms, "postg": postgresForm, "pg": postgresForm, "mysql": mysqlForm, "maria": mysqlForm,
		"mssql": mssqlForm, "sqlserver": mssqlForm, "mongo": "mongodb://user:password@host:port/database",
	}
)

const (
	sqliteForms  = "sqlite:///absolute/path or sqlite://relative/path"
	postgresForm = "postgres://user:password@host:port/database"
	mysqlForm    = "mysql://user:password@host:port/database"
	mssqlForm    = "sqlserver://user:password@host:port?database=name"
)

// onSQLite adapts a function of package sqlite, which is configured with a path instead of a URL.
func onSQLite[R any](f func(context.Context, sqlite.Config) (R, error)) func(context.Context, storage.Config) (R, error) {
	return func(ctx context.Context, c storage.Config) (result R, err error) {
		cfg, err := sqliteConfig(c)
		if err != nil {
			return result, err
		}
		return f(ctx, cfg)
	}
}

func migrateSQLite(ctx context.Context, c storage.Config) (from, to int64, err error) {
	res, err := onSQLite(sqlite.Migrate)(ctx, c)
	return res.From, res.To, err
}

func checkSQLiteURL(storageURL string) error {
	_, err := sqliteConfig(storage.Config{URL: storageURL})
	return err
}

// sqliteConfig parses a SQLite URL. It avoids url.Parse, which would treat the first element of a
// relative path as a host.
func sqliteConfig(c storage.Config) (sqlite.Config, error) {
	rest, ok := strings.CutPrefix(c.URL[len("sqlite:"):], "//")
	if !ok {
		return sqlite.Config{}, fmt.Errorf("%w: missing // after the scheme; use %s", ErrURL, sqliteForms)
	}

	rawPath, rawQuery, _ := strings.Cut(rest, "?")
	path, err := url.PathUnescape(rawPath)
	if err != nil {
		return sqlite.Config{}, fmt.Errorf("%w: path: %w; write a literal %% as %%25", ErrURL, err)
	}
	if path == "" || strings.Contains(path, ":memory:") {
		return sqlite.Config{}, fmt.Errorf("%w: sqlite needs a file path; in-memory databases are not durable", ErrURL)
	}

	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return sqlite.Config{}, fmt.Errorf("%w: parameters: %w", ErrURL, err)
	}
	for key, values := range query {
		if key == "schema" {
			return sqlite.Config{}, fmt.Errorf("%w: sqlite has no schemas; give each installation its own file", ErrURL)
		}
		if len(values) > 1 {
			return sqlite.Config{}, fmt.Errorf("%w: parameter %q is set more than once", ErrURL, key)
		}
		if key != "synchronous" {
			return sqlite.Config{}, fmt.Errorf("%w: unknown parameter %q; SQLite supports only the \"synchronous\" parameter", ErrURL, key)
		}
	}

	switch strings.ToUpper(query.Get("synchronous")) {
	case "", "EXTRA", "FULL", "NORMAL", "OFF":
	default:
		return sqlite.Config{}, fmt.Errorf("%w: invalid synchronous value %q; use EXTRA, FULL, NORMAL or OFF", ErrURL, query.Get("synchronous"))
	}

	return sqlite.Config{
		Path:                  path,
		Share:                 c.Migrate,
		Adopt:                 c.Adopt,
		Synchronous:           query.Get("synchronous"),
		AllowUnsafeDurability: c.AllowUnsafeDurability,
		OnRestore:             c.OnRestore,
		Logger:                c.Logger,
	}, nil
}
