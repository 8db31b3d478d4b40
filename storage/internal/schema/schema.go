// Package schema compares a database with the objects that the migrations create. The version
// number does not prove that they exist: a restore may be unfinished, or a dump may have omitted
// them. Objects are compared by name, not by definition.
//
// A database also records the checksum of each migration that was applied to it. A build refuses a
// database whose checksums differ from its own, because the same version number then stands for
// another schema.
//
// The package also plans migrations.
package schema

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// VersionTable has one row for each applied migration. Row 0 is written before the first migration
// starts and holds its checksum, so that only the same migration can resume after an interruption.
const VersionTable = "queuebox_version"

// seedRows is the Object.Kind of the rows that a migration inserts.
const seedRows = "initial rows of"

// seriesLength divides schema versions into series: 1 to 99, 100 to 199, and so on. Within a series,
// a migration must keep earlier builds working. A migration that cannot do so starts a new series.
const seriesLength = 100

// Dialect holds the database-specific parts of a [Schema].
type Dialect struct {
	// Prefix qualifies a table name, as in "queuebox.". It may be empty.
	Prefix string
	// Catalog is a query that lists the existing objects, except columns and rows, in the format of
	// [Object.String], as the column "name". It returns the row "hidden procedure" if the database user
	// lacks the privilege to list procedures.
	Catalog string
	// Columns is like Catalog, for columns.
	Columns string
	// Counters returns the counters that need a repair (see [Counter]). It MUST NOT write.
	Counters func(context.Context, core.Query) ([]Counter, error)
	// NoLock is a table hint that keeps a read from waiting for row locks. It may be empty.
	NoLock string
	// Rewrite, if not nil, is applied to the text of each migration.
	Rewrite func(string) string
}

// Schema describes a fully migrated database.
type Schema struct {
	Dialect
	// Version is the number of the last migration.
	Version int64
	// Objects lists everything that the migrations create, in order of creation.
	Objects    []Object
	migrations []migration
}

// Supports reports whether this build can use a database with the given schema version. It supports
// its own version and later versions of the same series, which allows rolling upgrades.
func (s *Schema) Supports(version int64) bool {
	return s.Version <= version && version <= s.lastSupported()
}

func (s *Schema) lastSupported() int64 { return (s.Version/seriesLength+1)*seriesLength - 1 }

// checkVersion returns an error that wraps [storage.ErrSchema] if version is not supported.
func (s *Schema) checkVersion(version int64) error {
	if s.Supports(version) {
		return nil
	}
	remedy := "run queuebox-server migrate, unless a restore is in progress"
	if version > s.Version {
		remedy = "upgrade queuebox-server"
	}
	return &storage.CauseError{
		Cause: fmt.Sprintf("unsupported schema: the database has version %d, this build requires %d; %s", version, s.Version, remedy),
		Err:   storage.ErrSchema,
	}
}

// Tables returns the column names of each table.
func (s *Schema) Tables() map[string][]string {
	tables := map[string][]string{}
	for _, o := range s.Objects {
		if o.Kind == "column" {
			tables[o.Table] = append(tables[o.Table], strings.TrimPrefix(o.Name, o.Table+"."))
		}
	}
	return tables
}

type migration struct {
	version    int64
	checksum   string
	statements []string
}

// Object is something that a migration creates, such as a table, an index or a procedure.
type Object struct {
	Kind, Name string
	// Table is the table that the object belongs to, if any.
	Table string
	// sql creates the object. It is empty if the object must be restored from a backup.
	sql string
	// If Kind is seedRows, the statement insert adds this number of rows.
	rows   int
	insert string
}

// String returns text such as "index message_ready" or "column message.payload".
func (o Object) String() string { return o.Kind + " " + o.Name }

// State is what [Schema.Inspect] found in a database.
type State struct {
	// Versioned reports whether the version table exists.
	Versioned bool
	// Foreign is set if the database holds tables that this build's migrations did not create. The
	// fields below are then unset.
	Foreign Foreign
	// Version is 0 if no migration has been applied.
	Version int64
	// Unrecorded reports that the version table is empty although other tables exist.
	Unrecorded bool
	// Missing lists the objects that were not found. It is set only if Version is supported.
	Missing Missing
	// ProceduresHidden reports that stored procedures were not checked, because the database user
	// lacks the privilege to list them.
	ProceduresHidden bool
	// catalog is the set of existing objects, in the format of [Object.String].
	catalog map[string]bool
	// checksums holds the rows of the version table, by version.
	checksums map[int64]string
}

// Foreign says why a database cannot be used or migrated by this build. It is empty if it can.
type Foreign string

// OtherBuild describes a database that recorded the checksum stored, which may be empty, for a
// migration whose checksum in this build is want.
func OtherBuild(stored, want string) Foreign {
	return Foreign(fmt.Sprintf("the schema was created by another development build (its checksum is %s, this build requires %s)",
		cmp.Or(stored, "missing"), want))
}

// Describe returns the problem and its remedy.
func (f Foreign) Describe() (problem, remedy string) {
	return string(f), "if a restore is in progress, wait for it; otherwise point --storage at an empty database or schema, " +
		"because this one cannot be migrated (on PostgreSQL and SQL Server, schema=NAME in the URL selects a schema)"
}

// Err returns nil if f is empty, and otherwise an error that wraps [storage.ErrSchema].
func (f Foreign) Err() error {
	if f == "" {
		return nil
	}
	problem, remedy := f.Describe()
	return &storage.CauseError{Cause: problem + "; " + remedy, Err: storage.ErrSchema}
}

// Inspect reads the version table and looks for every object. It never queries a missing table or
// column, so it does not cause an error that would abort an enclosing transaction.
func (s *Schema) Inspect(ctx context.Context, q core.Query) (State, error) {
	have, err := list(ctx, q, s.Catalog, s.Columns)
	if err != nil {
		return State{}, err
	}

	if !have["table "+VersionTable] {
		for object := range have {
			if strings.HasPrefix(object, "table ") {
				return State{Foreign: "the database has tables from another program or from an earlier development build"}, nil
			}
		}
		return State{}, nil
	}
	if !have["column "+VersionTable+".checksum"] {
		return State{Versioned: true, Foreign: OtherBuild("", s.migrations[0].checksum)}, nil
	}

	state, err := s.readVersions(ctx, q)
	if err != nil || state.Foreign != "" {
		return state, err
	}
	// A migration writes row 0 before it creates a table, and this catalog is older than the rows.
	state.Unrecorded = len(state.checksums) == 0 &&
		slices.ContainsFunc(s.Objects, func(o Object) bool { return o.Kind == "table" && have[o.String()] })

	// Read the catalog again, because a migration may have finished since the first read.
	if have, err = list(ctx, q, s.Catalog, s.Columns); err != nil {
		return state, err
	}
	state.catalog = have
	state.ProceduresHidden = have["hidden procedure"]

	if !s.Supports(state.Version) {
		return state, nil
	}
	for _, o := range s.Objects {
		if o.Table != "" && !have["table "+o.Table] {
			continue // the missing table is reported instead of its parts
		}
		found := have
		if o.Kind == seedRows {
			if found, err = list(ctx, q, s.rowsQuery(o)); err != nil {
				return state, err
			}
		}
		if !o.in(found) {
			state.Missing = append(state.Missing, o)
		}
	}

	return state, nil
}

// readVersions reads the version table and compares its checksums with those of this build. It
// ignores the rows of migrations that only a newer build knows.
func (s *Schema) readVersions(ctx context.Context, q core.Query) (State, error) {
	state := State{Versioned: true, checksums: map[int64]string{}}
	rows, err := q(ctx, "SELECT version_id, checksum FROM "+s.Prefix+VersionTable)
	if err != nil {
		return state, err
	}
	for _, row := range rows {
		version, err := strconv.ParseInt(row[0], 10, 64)
		if err != nil {
			return state, fmt.Errorf("read %s: %w", VersionTable, err)
		}
		state.Version = max(state.Version, version)
		state.checksums[version] = row[1]
	}
	for _, m := range append([]migration{s.start()}, s.migrations...) {
		if stored := state.checksums[m.version]; len(rows) > 0 && m.version <= state.Version && stored != m.checksum {
			return State{Versioned: true, Foreign: OtherBuild(stored, m.checksum)}, nil
		}
	}
	return state, nil
}

// start returns the empty migration that row 0 of the version table records.
func (s *Schema) start() migration { return migration{checksum: s.migrations[0].checksum} }

// Verify returns an error that wraps [storage.ErrSchema] if the schema is foreign, unsupported or
// incomplete. The error names the missing objects.
func (s *Schema) Verify(ctx context.Context, q core.Query) error {
	state, err := s.Inspect(ctx, q)
	if err == nil && !state.Versioned && state.Foreign == "" {
		return storage.ErrNoSchema
	}
	if err == nil && state.Unrecorded {
		return errUnrecorded
	}
	return cmp.Or(err, state.Foreign.Err(), s.checkVersion(state.Version), state.Missing.err())
}

// rowsQuery returns a query that yields o.String() if o's table has at least as many rows as the
// migration inserted, and the empty string otherwise.
func (s *Schema) rowsQuery(o Object) string {
	return fmt.Sprintf("SELECT CASE WHEN COUNT(*) >= %d THEN '%s' ELSE '' END FROM %s%s %s", o.rows, o, s.Prefix, o.Name, s.NoLock)
}

// in reports whether catalog contains o. It assumes that o exists if the database user lacks the
// privilege to list objects of that kind.
func (o Object) in(catalog map[string]bool) bool {
	return catalog[o.String()] || catalog["hidden "+o.Kind]
}

// list returns the set of values that the single-column queries return.
func list(ctx context.Context, q core.Query, queries ...string) (map[string]bool, error) {
	rows, err := q(ctx, strings.Join(queries, "\nUNION ALL\n"))
	set := make(map[string]bool, len(rows))
	for _, row := range rows {
		set[row[0]] = true
	}
	return set, err
}

// Missing lists the objects that a database lacks.
type Missing []Object

// restorable reports whether a [Plan] can create all the missing objects. A plan never recreates an
// object that holds data. An empty replacement would hide the loss of that data, or conflict with a
// restore that is still running.
func (m Missing) restorable() bool {
	return !slices.ContainsFunc(m, func(o Object) bool { return o.sql == "" })
}

// Describe returns a problem that names up to limit missing objects, and a remedy that says how to
// restore them.
func (m Missing) Describe(limit int) (problem, remedy string) {
	names := make([]string, min(limit, len(m)))
	for i := range names {
		names[i] = m[i].String()
	}
	problem = "the database schema is incomplete: missing " + strings.Join(names, ", ")
	if len(m) > limit {
		problem += fmt.Sprintf(" and %d more", len(m)-limit)
	}
	remedy = "if a restore is in progress, wait for it; otherwise "
	if m.restorable() {
		return problem, remedy + "run queuebox-server migrate"
	}
	return problem, remedy + "restore a complete backup"
}

// err returns nil if m is empty, and otherwise an error that wraps [storage.ErrSchema].
func (m Missing) err() error {
	if len(m) == 0 {
		return nil
	}
	problem, remedy := m.Describe(6)
	return &storage.CauseError{Cause: problem + "; " + remedy, Err: storage.ErrSchema}
}
