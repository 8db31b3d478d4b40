package mysql

import (
	"context"
	"database/sql"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// Errors exposes the error classifier.
var Errors sqlengine.Errors = classifier{}

// Statement returns the rendered text of the named statement.
func Statement(name string) (text string, err error) {
	all, err := rendered()
	return all[name], err
}

var rendered = sync.OnceValues(engine(Config{}, "").Render)

// Statements returns the names of the statements that the server runs.
func Statements() ([]string, error) {
	all, err := rendered()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return strings.HasPrefix(name, "client/") }), err
}

// CheckServer runs Open's checks on the given version and settings.
func CheckServer(version string, settings map[string]string, sysdateIsNow bool, url string) (unsafe, durability string, err error) {
	t, err := parseURL(url)
	if err != nil {
		return "", "", err
	}
	s := serverInfo{version: version, mariadb: isMariaDB(version), settings: settings, sysdateIsNow: sysdateIsNow}
	s.readPacket()
	faults := checkServer(s, t, nil)
	return faults.Unsafe(), s.durability(faults), faults.Err(true)
}

// Pool returns a connection pool configured like the store's.
func Pool(url string) (*sql.DB, error) {
	t, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	return t.pool(minPacket)
}

// OpenRewritten opens a store without checking the database, and replaces the text of each statement.
func OpenRewritten(c Config, rewrite func(name, sql string) string) (*sqlengine.Store, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}
	e := engine(c, t.config.DBName)
	all, err := e.Render()
	if err != nil {
		return nil, err
	}
	for name, text := range all {
		all[name] = rewrite(name, text)
	}
	e.Statements = func() (map[string]string, error) { return all, nil }
	db, err := t.pool(minPacket)
	if err != nil {
		return nil, err
	}
	sqlengine.ConfigurePool(db, c.MaxConns, maxIdle)
	return sqlengine.New(db, e, sqlengine.Options{}, c.Log())
}

// Begin starts a transaction as the store does.
func Begin(ctx context.Context, conn *sql.Conn) (sqlengine.Transaction, error) {
	return begin(ctx, conn)
}
