package mssql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// serverInfo holds the version and settings that the database reports.
type serverInfo struct {
	edition       int    // SERVERPROPERTY('EngineEdition')
	product       string // such as 15.0.4188.2
	version       string // @@VERSION
	compatibility int
	delayed       int // delayed_durability: 0 disabled, 1 allowed, 2 forced
	readOnly      bool
	options       int  // @@OPTIONS
	rowVersioning bool // ALLOW_SNAPSHOT_ISOLATION or READ_COMMITTED_SNAPSHOT is on
}

// EngineEdition values of Azure SQL and Microsoft Fabric. These editions always have the latest
// features, whatever ProductVersion they report.
const (
	editionAzureDatabase = 5
	editionAzureManaged  = 8
	editionFabric        = 12
)

const (
	// minVersion is SQL Server 2019, which added UTF-8 collations and OPTIMIZE_FOR_SEQUENTIAL_KEY.
	minVersion = 15
	// minCompatibility is the lowest compatibility level that supports OPENJSON.
	minCompatibility = 130
	delayedForced    = 2
)

// A session must have the @@OPTIONS bits in optionsNeeded set and those in optionsBad clear.
// IMPLICIT_TRANSACTIONS would leave transactions open. The other options matter because SQL Server
// checks them before it writes to a table with a filtered index. The driver requests the right
// settings, but the server's "user options" setting can override them.
const (
	optionsNeeded = 8 | 16 | 32 | 256 | 4096 // ANSI_WARNINGS, ANSI_PADDING, ANSI_NULLS, QUOTED_IDENTIFIER, CONCAT_NULL_YIELDS_NULL
	optionsBad    = 2 | 8192                 // IMPLICIT_TRANSACTIONS, NUMERIC_ROUNDABORT
)

var errBabelfish = errors.New("the database is Babelfish, which ignores the lock hints that keep claims exclusive and is not supported; " +
	"use the PostgreSQL backend with a postgres:// URL for the same server")

// readServerInfo reads the database's version and settings. It returns errBabelfish if the server
// is Babelfish, which emulates SQL Server on PostgreSQL.
func readServerInfo(ctx context.Context, db *sql.DB) (serverInfo, error) {
	var s serverInfo
	conn, err := db.Conn(ctx)
	if err != nil {
		return s, err
	}
	defer func() { _ = conn.Close() }()

	err = queryRow(ctx, conn, checkSQL("server"),
		&s.edition, &s.product, &s.version, &s.compatibility, &s.delayed, &s.readOnly, &s.options, &s.rowVersioning)
	if s.version == "Babelfish" {
		return s, errBabelfish
	}
	return s, err
}

// thirdParty reports whether the server is not Microsoft SQL Server.
func (s serverInfo) thirdParty() bool { return !strings.HasPrefix(s.version, "Microsoft") }

// checkServer returns a fault for each version or setting under which QueueBox cannot keep its
// guarantees.
func checkServer(s serverInfo) (faults doctor.Startup) {
	if !s.thirdParty() && s.tooOld() {
		faults.Add(doctor.Version, "SQL Server version "+s.product+" is not supported",
			fmt.Sprintf("upgrade to version %d (SQL Server 2019) or later", minVersion), "")
	}

	if s.compatibility < minCompatibility {
		faults.Add(doctor.Settings, fmt.Sprintf("database compatibility level is %d, want at least %d", s.compatibility, minCompatibility),
			"raise COMPATIBILITY_LEVEL with ALTER DATABASE", "ALTER DATABASE CURRENT SET COMPATIBILITY_LEVEL = 150;")
	}

	if s.readOnly {
		faults.Add(doctor.Writability, "the database is read-only", "connect to the primary, not a secondary replica", "")
	}

	if !s.rowVersioning {
		faults.Add(doctor.Settings, "row versioning is off, so one open transaction would block reads of every queue",
			"turn on ALLOW_SNAPSHOT_ISOLATION in this database", "ALTER DATABASE CURRENT SET ALLOW_SNAPSHOT_ISOLATION ON;")
	}

	if s.options&optionsNeeded != optionsNeeded || s.options&optionsBad != 0 {
		faults.Add(doctor.Settings, fmt.Sprintf("unsupported session options (@@OPTIONS is %d)", s.options),
			"configure 'user options' to leave ANSI_WARNINGS, ANSI_PADDING, ANSI_NULLS, QUOTED_IDENTIFIER and "+
				"CONCAT_NULL_YIELDS_NULL on, IMPLICIT_TRANSACTIONS and NUMERIC_ROUNDABORT off", "")
	}

	if s.delayed == delayedForced {
		faults.Add(doctor.Durability, "DELAYED_DURABILITY is FORCED", "set it to ALLOWED or DISABLED",
			"ALTER DATABASE CURRENT SET DELAYED_DURABILITY = ALLOWED;")
	}
	return faults
}

func (s serverInfo) tooOld() bool {
	switch s.edition {
	case editionAzureDatabase, editionAzureManaged, editionFabric:
		return false
	}
	major, _, _ := strings.Cut(s.product, ".")
	n, err := strconv.Atoi(major)
	return err != nil || n < minVersion
}
