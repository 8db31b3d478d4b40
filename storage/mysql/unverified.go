package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// refuseUnverifiedEngine returns an error if the server is TiDB, Vitess or the Vitess-based
// PlanetScale. Call it before applying the session settings, which these engines may reject
// with an error that does not name the cause.
//
// TiDB reports a version such as 8.0.11-TiDB-v8.5.3:
// https://docs.pingcap.com/tidb/stable/information-functions/. Vitess reports one such as
// 8.0.40-Vitess: https://github.com/vitessio/vitess/pull/7337. Dumps of PlanetScale databases also
// show 8.0.23-PlanetScale.
func refuseUnverifiedEngine(ctx context.Context, conn driver.Conn) error {
	q, ok := conn.(driver.QueryerContext)
	if !ok {
		return errors.New("the driver connection does not implement driver.QueryerContext")
	}
	rows, err := q.QueryContext(ctx, "SELECT @@version", nil)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	row := make([]driver.Value, 1)
	if err := rows.Next(row); err != nil {
		return err
	}
	version := strings.ToLower(fmt.Sprintf("%s", row[0]))
	for _, engine := range []string{"TiDB", "Vitess", "PlanetScale"} {
		if strings.Contains(version, "-"+strings.ToLower(engine)) {
			return &core.UnverifiedEngineError{Engine: engine, Supported: "MySQL or MariaDB"}
		}
	}
	return nil
}
