package mssql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage"
)

// serverInfo holds the version and settings that the database reports.
type serverInfo struct {
	edition       int    // SERVERPROPERTY('EngineEdition')
	product       string // such as 15.0.4188.2
	version       string // @@VERSION
	compatibility int
	delayed       int // delayed_durability: 0 disabled, 1 allowed, 2 forced
	readOnly      bool
	options       int // @@OPTIONS
}

// EngineEdition values of Azure SQL. These editions always have the latest features, whatever
// ProductVersion they report.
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

// The @@OPTIONS bits that must be set or clear to write to a table with a filtered index. The
// driver requests them, but the server's "user options" setting can override them.
const (
	optionsNeeded = 8 | 16 | 32 | 256 | 4096 // ANSI_WARNINGS, ANSI_PADDING, ANSI_NULLS, QUOTED_IDENTIFIER, CONCAT_NULL_YIELDS_NULL
	optionsBad    = 2 | 8192                 // IMPLICIT_TRANSACTIONS, NUMERIC_ROUNDABORT
)

var errBabelfish = errors.New("the database is Babelfish, which ignores the lock hints that keep claims exclusive and is not supported; " +
	"use the PostgreSQL backend with a postgres:// URL for the same server")

// readServerInfo reads the database's version and settings. It returns errBabelfish for Babelfish.
func readServerInfo(ctx context.Context, db *sql.DB) (serverInfo, error) {
	var s serverInfo
	text, err := checks.ReadFile("checks/server.sql")
	if err != nil {
		return s, err
	}
	conn, err := db.Conn(ctx)
	if err != nil {
		return s, err
	}
	defer func() { _ = conn.Close() }()
	err = queryRow(ctx, conn, string(text), &s.edition, &s.product, &s.version, &s.compatibility, &s.delayed, &s.readOnly, &s.options)
	if s.version == "Babelfish" {
		return s, errBabelfish
	}
	return s, err
}

// checkResult holds what checkServer found out about a database that it accepted.
type checkResult struct {
	// unsafe names the setting that can lose acknowledged writes, if any (D9).
	unsafe     string
	durability string
	// thirdParty is set if the server is not Microsoft SQL Server.
	thirdParty bool
}

// checkServer rejects versions and settings that would violate the contract. A read-only database
// returns ErrUnavailable, because a failover may make it writable. READ_COMMITTED_SNAPSHOT is not
// checked: the statements use explicit lock hints.
func checkServer(s serverInfo) (checkResult, error) {
	var res checkResult
	if !strings.HasPrefix(s.version, "Microsoft") {
		res.thirdParty = true
	} else if err := s.checkVersion(); err != nil {
		return res, err
	}
	if s.compatibility < minCompatibility {
		return res, fmt.Errorf("database compatibility level is %d, want at least %d; run ALTER DATABASE … SET COMPATIBILITY_LEVEL = 150",
			s.compatibility, minCompatibility)
	}
	if s.readOnly {
		return res, fmt.Errorf("%w: the database is read-only; connect to the primary, not a secondary replica", storage.ErrUnavailable)
	}
	if s.options&optionsNeeded != optionsNeeded || s.options&optionsBad != 0 {
		return res, fmt.Errorf("unsupported session options (@@OPTIONS is %d); configure 'user options' to leave ANSI_WARNINGS, ANSI_PADDING, "+
			"ANSI_NULLS, QUOTED_IDENTIFIER and CONCAT_NULL_YIELDS_NULL on, IMPLICIT_TRANSACTIONS and NUMERIC_ROUNDABORT off", s.options)
	}
	res.durability = "durable: acknowledged writes survive a database crash or power loss (delayed durability is not forced)"
	if s.delayed == delayedForced {
		res.unsafe = "DELAYED_DURABILITY is FORCED"
		res.durability = "UNSAFE: an acknowledged write may be lost (" + res.unsafe + ")"
	}
	return res, nil
}

// checkVersion rejects versions that are too old.
func (s serverInfo) checkVersion() error {
	switch s.edition {
	case editionAzureDatabase, editionAzureManaged, editionFabric:
		return nil
	}
	major, _, _ := strings.Cut(s.product, ".")
	if n, err := strconv.Atoi(major); err != nil || n < minVersion {
		return fmt.Errorf("SQL Server version %s is not supported; upgrade to version %d (SQL Server 2019) or later", s.product, minVersion)
	}
	return nil
}
