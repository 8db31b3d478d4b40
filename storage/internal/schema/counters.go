package schema

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Counter describes a sequence or other id generator that is behind: its next value is less than or
// equal to an id that is already stored. This happens when rows are copied to another database
// without their counters.
type Counter struct {
	Name string
	// Repair is SQL that advances the counter past the stored ids. It MUST NOT move the counter
	// back, even if it runs late, twice or while replicas are inserting rows.
	Repair string
}

// Problem describes the fault to an operator.
func (c Counter) Problem() string { return "counter " + c.Name + " is behind the ids already stored" }

// CounterQuery implements [Dialect.Counters] with a query that returns the columns Name and Repair.
func CounterQuery(text string) func(context.Context, core.Query) ([]Counter, error) {
	return func(ctx context.Context, q core.Query) ([]Counter, error) {
		rows, err := q(ctx, text)
		return core.Map(rows, func(row []string) Counter { return Counter{Name: row[0], Repair: row[1]} }), err
	}
}

// RepairCounters finds the counters that are behind and runs their Repair SQL with exec. If the
// database rejects a repair, the error wraps [storage.ErrSchema] and includes the SQL for an
// administrator to run.
func (s *Schema) RepairCounters(ctx context.Context, q core.Query, log *slog.Logger, exec func(sql string) error) error {
	behind, err := s.Counters(ctx, q)
	if err != nil {
		return err
	}
	for i, c := range behind {
		err := exec(c.Repair)
		if errors.Is(err, storage.ErrUnavailable) {
			return err
		}
		if err != nil {
			script := strings.Join(core.Map(behind[i:], func(c Counter) string { return c.Repair }), " ")
			return fmt.Errorf("%w, or run: %s", &storage.CauseError{
				Cause: c.Problem() + "; run `queuebox-server migrate` as the owner of the schema",
				Err:   fmt.Errorf("%w: %w", storage.ErrSchema, err),
			}, script)
		}
		log.WarnContext(ctx, "repaired a counter that was behind the ids already stored", "counter", c.Name)
	}
	return nil
}
