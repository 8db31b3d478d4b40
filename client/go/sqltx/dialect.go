package sqltx

import (
	"database/sql"
	sqldriver "database/sql/driver"
	"fmt"
	"reflect"
	"strings"

	"github.com/queuebox/queuebox/client/go/internal/clienttx"
)

// Dialect names a database engine. [Enqueue] and [Wrap] take one because a *sql.Tx does not reveal
// its driver.
type Dialect string

// The supported engines. MySQL includes MariaDB. With go-mssqldb, use the driver name "sqlserver".
const (
	Postgres  Dialect = clienttx.Postgres
	MySQL     Dialect = clienttx.MySQL
	SQLServer Dialect = clienttx.SQLServer
	SQLite    Dialect = clienttx.SQLite
)

// DialectOf returns the dialect of a *sql.DB or *sql.Conn. It recognizes the drivers that the
// package documentation lists, and does not query the database.
func DialectOf(db DB) (Dialect, error) {
	var driver any = db
	switch db := db.(type) {
	case interface{ Driver() sqldriver.Driver }:
		driver = db.Driver()
	case *sql.Conn:
		if err := db.Raw(func(conn any) error { driver = conn; return nil }); err != nil {
			return "", err
		}
	}
	t := reflect.TypeOf(driver)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	for path, d := range map[string]Dialect{
		"github.com/jackc/pgx": Postgres, "github.com/lib/pq": Postgres, "github.com/go-sql-driver/mysql": MySQL,
		"github.com/microsoft/go-mssqldb": SQLServer, "modernc.org/sqlite": SQLite,
	} {
		if strings.HasPrefix(t.PkgPath(), path) {
			return d, nil
		}
	}
	return "", fmt.Errorf("sqltx: cannot tell which database the driver %T uses; pass sqltx.WithDialect", driver)
}
