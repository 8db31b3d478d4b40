package schema

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// The problem and the remedy of a schema that is [State.Unrecorded].
const (
	UnrecordedProblem = "the schema has no recorded version, as after a dump without data was loaded"
	UnrecordedRemedy  = "if a restore is in progress, wait for it; otherwise run queuebox-server migrate"
)

var errUnrecorded = &storage.CauseError{Cause: UnrecordedProblem + "; " + UnrecordedRemedy, Err: storage.ErrSchema}

// planAdoption returns a plan that adds what a dump without data lacks: the initial rows, the
// version and the procedures, which MySQL omits by default. It fails unless the other objects have
// the names of this build's, and the tables are empty.
func (s *Schema) planAdoption(ctx context.Context, q core.Query, state State) (Plan, error) {
	if column := s.unknownColumn(state); column != "" {
		return Plan{}, cannotAdopt("this build has no " + column)
	}
	p := Plan{To: s.Version, adopts: true}
	for _, o := range s.Objects {
		switch {
		case o.Kind == seedRows || o.in(state.catalog):
		case o.Kind == "procedure":
			p.Statements = append(p.Statements, o.sql)
		default:
			return Plan{}, cannotAdopt(o.String() + " is missing")
		}
	}
	for _, table := range slices.Sorted(maps.Keys(s.Tables())) {
		used, err := q.Int(ctx, fmt.Sprintf("SELECT CASE WHEN EXISTS (SELECT 1 FROM %s%s) THEN 1 ELSE 0 END", s.Prefix, table))
		seed := slices.IndexFunc(s.Objects, func(o Object) bool { return o.Kind == seedRows && o.Table == table })
		switch {
		case err != nil:
			return Plan{}, err
		case seed >= 0 && used == 0:
			p.Statements = append(p.Statements, s.Objects[seed].insert)
		case seed < 0 && used > 0 && table != "incoming": // an application can enqueue without a version
			return Plan{}, cannotAdopt("table " + table + " has rows")
		}
	}
	p.Statements = append(p.Statements, s.recordVersions(append([]migration{s.start()}, s.migrations...)...))
	return p, nil
}

// unknownColumn returns a column that the database has in one of this build's tables, but that the
// migrations do not create. It returns "" if there is none.
func (s *Schema) unknownColumn(state State) string {
	tables := s.Tables()
	for _, object := range slices.Sorted(maps.Keys(state.catalog)) {
		table, column, _ := strings.Cut(strings.TrimPrefix(object, "column "), ".")
		if known, ours := tables[table]; ours && !slices.Contains(known, column) {
			return object
		}
	}
	return ""
}

func cannotAdopt(reason string) error {
	return &storage.CauseError{
		Cause: "the schema has no recorded version, and " + reason + "; if a restore is in progress, wait for it; otherwise " +
			"run migrate with the release that created the schema, restore a complete backup, " +
			"or point --storage at an empty database or schema",
		Err: storage.ErrSchema,
	}
}

// CheckAdoption must be called before p runs. If p adopts a schema that is [State.Unrecorded], it logs
// a warning, or fails unless allowed is set: a restore that has not loaded any row yet looks the same.
func (p *Plan) CheckAdoption(ctx context.Context, allowed bool, log *slog.Logger) error {
	if !p.adopts {
		return nil
	}
	if !allowed {
		return errUnrecorded
	}
	log.WarnContext(ctx, "adopting an empty schema that has no recorded version; no restore may be running",
		"hint", "if one is, repeat it into an empty database")
	return nil
}
