package schema

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// Plan holds the statements that bring a database up to date. A migration runs them and a dry run
// prints them.
type Plan struct {
	// From and To are the schema versions before and after the plan runs.
	From, To   int64
	Statements []string
	restores   Missing
	adopts     bool
}

// Plan returns a plan that applies the pending migrations to a database in the given state. If no
// migration is pending, the plan creates any missing indexes, procedures, functions and triggers,
// and advances each id generator that is behind the stored ids (see [Counter]). If an object that
// holds data, such as a table, is missing, the error wraps [storage.ErrSchema].
//
// If the schema is newer than this build, the plan is empty. Plan returns an error if such a schema
// is unsupported or incomplete, and for any [Foreign] database.
func (s *Schema) Plan(ctx context.Context, q core.Query, state State) (Plan, error) {
	newer := state.Version > s.Version
	switch {
	case state.Foreign != "":
		return Plan{}, state.Foreign.Err()
	case state.Unrecorded:
		return s.planAdoption(ctx, q, state)
	case newer && (!s.Supports(state.Version) || len(state.Missing) == 0):
		return Plan{From: state.Version, To: state.Version}, s.checkVersion(state.Version)
	case !state.Missing.restorable():
		return Plan{}, state.Missing.err()
	case newer:
		// The text of the wrapped error ends with "run queuebox-server migrate". The words added
		// here complete that sentence.
		return Plan{}, fmt.Errorf("%w with the newer build that migrated this database", state.Missing.err())
	}

	p := Plan{From: state.Version, To: s.Version, restores: state.Missing}
	table := s.Prefix + VersionTable
	add := func(m migration) {
		for _, statement := range m.statements {
			// Skip objects that an interrupted upgrade has already created. Never skip a statement
			// of the first migration: if its tables already exist, a restore may still be running,
			// and the database must not be recorded as migrated.
			if m.version <= 1 || !state.catalog[created(statement).String()] {
				p.Statements = append(p.Statements, statement)
			}
		}
		p.Statements = append(p.Statements, s.recordVersions(m))
	}

	if !state.Versioned {
		p.Statements = []string{"CREATE TABLE " + table + " (version_id bigint NOT NULL PRIMARY KEY, checksum varchar(64) NOT NULL);"}
	}
	if len(state.checksums) == 0 {
		add(s.start())
	}
	for _, m := range s.migrations {
		if m.version > state.Version {
			add(m)
		}
	}

	for _, o := range state.Missing {
		p.Statements = append(p.Statements, o.sql)
	}

	if state.Version < s.Version {
		return p, nil
	}
	behind, err := s.Counters(ctx, q)
	for _, c := range behind {
		p.Statements = append(p.Statements, c.Repair)
		p.restores = append(p.restores, Object{Kind: "counter", Name: c.Name})
	}
	return p, err
}

// recordVersions returns the statement that records migrations as applied.
func (s *Schema) recordVersions(migrations ...migration) string {
	rows := core.Map(migrations, func(m migration) string { return fmt.Sprintf("(%d, '%s')", m.version, m.checksum) })
	return fmt.Sprintf("INSERT INTO %s%s (version_id, checksum) VALUES %s;", s.Prefix, VersionTable, strings.Join(rows, ", "))
}

// Upgrades reports whether the plan upgrades an existing schema. Such a plan does not restore
// missing objects or repair counters, so the caller must make and run another plan afterwards.
func (p *Plan) Upgrades() bool { return 0 < p.From && p.From < p.To }

// Prepend inserts statements at the start of the plan. It does nothing if the plan is empty.
func (p *Plan) Prepend(statements ...string) {
	if len(p.Statements) > 0 {
		p.Statements = slices.Concat(statements, p.Statements)
	}
}

// Run runs the statements, and commits if conn is a *sql.Tx. It then passes the name of each
// restored object to onRestore, which may be nil.
func (p *Plan) Run(ctx context.Context, conn Execer, onRestore func(object string)) error {
	for _, statement := range p.Statements {
		if _, err := conn.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	if tx, ok := conn.(*sql.Tx); ok {
		if err := tx.Commit(); err != nil {
			return err
		}
	}
	if onRestore != nil {
		for _, o := range p.restores {
			onRestore(o.String())
		}
	}
	return nil
}

// RunInTransaction is like [Plan.Run], in a new transaction.
func (p *Plan) RunInTransaction(ctx context.Context, conn *sql.Conn, onRestore func(object string)) error {
	tx, err := conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	return p.Run(ctx, tx, onRestore)
}

// Steps divides the plan into the parts that must commit separately. An upgrade has one for each
// statement: a transaction that locked several tables could deadlock with running replicas. Any
// other plan is a single step.
func (p *Plan) Steps() []Plan {
	if !p.Upgrades() {
		return []Plan{*p}
	}
	return core.Map(p.Statements, func(statement string) Plan { return Plan{Statements: []string{statement}} })
}

// Script returns the plan as input for a command-line client, or "" if the plan is empty. It writes
// the header, each statement followed by the terminator, and the footer.
func (p *Plan) Script(header, terminator, footer string) string {
	if len(p.Statements) == 0 {
		return ""
	}
	var b strings.Builder
	for _, statement := range p.Statements {
		b.WriteString(strings.TrimSuffix(statement, ";") + terminator + "\n")
	}
	return header + "\n" + b.String() + footer + "\n"
}

// Execer is a connection or a transaction.
type Execer interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}
