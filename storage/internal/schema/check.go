package schema

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Check is a cheaper [Schema.Verify] for readiness probes. It ignores columns, and it runs only one
// statement if it finds nothing wrong.
func (s *Schema) Check(ctx context.Context, q core.Query) error {
	have, err := list(ctx, q, s.listQuery())
	if errors.Is(err, storage.ErrUnavailable) || (err == nil && s.complete(have)) {
		return err
	}
	return cmp.Or(s.Verify(ctx, q), err)
}

// checkInterval is how long a [Monitor] trusts a schema whose number of objects stays the same.
const checkInterval = time.Minute

// Monitor saves most calls of [Schema.Check], which downloads every object's name. Some providers
// meter that traffic. The zero value is ready to use.
type Monitor struct{ passed atomic.Pointer[passedCheck] }

type passedCheck struct {
	count int64
	at    time.Time
}

// Check calls [Schema.Check] unless that has recently passed with the same count, the result of
// [Schema.CountQuery].
func (m *Monitor) Check(ctx context.Context, s *Schema, q core.Query, count int64) error {
	if last := m.passed.Load(); last != nil && count > 0 && count == last.count && time.Since(last.at) < checkInterval {
		return nil
	}
	if err := s.Check(ctx, q); err != nil {
		m.Reset()
		return err
	}
	m.passed.Store(&passedCheck{count: count, at: time.Now()}) //nolint:forbidigo // Measures a local duration.
	return nil
}

// Reset makes the next Check compare the names. Call it after a statement has failed, and when the
// database may have been replaced.
func (m *Monitor) Reset() { m.passed.Store(nil) }

// CountQuery returns a query that yields the number of objects, or 0 if the version is unsupported or
// initial rows are missing.
func (s *Schema) CountQuery() string {
	return "SELECT CASE WHEN MIN(c.name) = '' THEN 0 ELSE COUNT(*) END AS n FROM (" + s.listQuery() + ") AS c"
}

// listQuery returns a query that lists the objects, except columns, and "version". It also yields the
// empty string if the version is unsupported or initial rows are missing.
func (s *Schema) listQuery() string {
	checksums := core.Map(s.migrations, func(m migration) string { return m.checksum })
	queries := []string{s.Catalog, fmt.Sprintf("SELECT CASE WHEN MAX(version_id) BETWEEN %d AND %d "+
		"AND SUM(CASE WHEN version_id > 0 AND checksum IN ('%s') THEN 1 ELSE 0 END) = %d THEN 'version' ELSE '' END FROM %s%s",
		s.Version, s.lastSupported(), strings.Join(checksums, "', '"), len(checksums), s.Prefix, VersionTable)}
	for _, o := range s.Objects {
		if o.Kind == seedRows {
			queries = append(queries, s.rowsQuery(o))
		}
	}
	return strings.Join(queries, "\nUNION ALL\n")
}

// complete reports whether the set of values that listQuery returned shows nothing wrong.
func (s *Schema) complete(have map[string]bool) bool {
	return have["version"] && !slices.ContainsFunc(s.Objects, func(o Object) bool { return o.Kind != "column" && !o.in(have) })
}
