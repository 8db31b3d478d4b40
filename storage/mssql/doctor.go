package mssql

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// Diagnose examines the database without changing it. It works even on a database that Open
// refuses. It returns an error only if c is invalid.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}
	db := t.pool("")
	defer func() { _ = db.Close() }()

	expected, err := loadSchema(t.schema)
	if err != nil {
		return nil, err
	}
	d := &doctor.Database{
		Query: t.textQuery(db), Schema: expected, UnixTime: "DATEDIFF_BIG(second, '19700101', SYSUTCDATETIME())",
		Age: "DATEDIFF_BIG(second, %s, SYSUTCDATETIME())", Seconds: "(%s_us / 1000000)",
		SkipLocked: "WITH (READPAST, READCOMMITTEDLOCK)",
	}

	var faults doctor.Startup
	var server serverInfo
	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			if server, err = readServerInfo(ctx, db); err != nil {
				return nil, wrapError("connect", err)
			}
			faults = checkServer(server)
			return nil, nil
		}},
		faults.Check(doctor.Version),
		faults.Check(doctor.Settings),
		faults.Check(doctor.Durability),
		{Name: "replication", Run: func(ctx context.Context) ([]storage.Finding, error) {
			if server.edition == editionAzureDatabase || server.edition == editionFabric { // they lack the view
				return []storage.Finding{doctor.Skipped("the service manages this database's replicas",
					"if you use geo-replication, expect a forced failover to lose recent writes")}, nil
			}
			return d.SQL("replication", checkSQL("replication")).Run(ctx)
		}},
		faults.Check(doctor.Writability),
		{Name: "schema", Run: d.CheckSchema},
		d.SQL("grants", checkSQL("grants")),
		{Name: "counters", Run: d.CheckCounters},
		{Name: "clock", Run: d.CheckClock},
		d.Headroom(checkSQL("headroom"), c.MaxConns),
		d.SQL("snapshots", checkSQL("snapshots")),
		{Name: "maintenance", Run: d.CheckMaintenance},
	}), nil
}
