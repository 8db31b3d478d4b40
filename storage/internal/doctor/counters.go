package doctor

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
)

// CheckCounters reports the id counters that could generate an id that is already in use.
func (d *Database) CheckCounters(ctx context.Context) ([]storage.Finding, error) {
	behind, err := d.Schema.Counters(ctx, d.Query)
	return core.Map(behind, func(c schema.Counter) storage.Finding {
		f := Fault(c.Problem()+", so new rows could repeat ids or be out of order", "run `queuebox-server migrate` or this SQL")
		f.SQL = c.Repair
		return f
	}), err
}
