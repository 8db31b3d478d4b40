package report

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/internal/markdown"
)

// column defines one column of a results table.
type column struct {
	title string
	cell  func(*Contender) string
}

func figure(f Figure, digits int) func(*Contender) string {
	return func(c *Contender) string {
		v, ok := c.Median(f)
		if !ok {
			return "–"
		}
		return Number(v, digits)
	}
}

// steps returns a function that formats an operation's p50, p95 and p99 latency, in milliseconds,
// as a table cell. The step argument names the operation, such as [drive.StepEnqueue].
func steps(step string) func(*Contender) string {
	return func(c *Contender) string {
		var parts []string
		for _, p := range []int{50, 95, 99} {
			v, ok := c.Median(Percentile(step, p))
			if !ok {
				return "–"
			}
			parts = append(parts, Number(v, 2))
		}
		return strings.Join(parts, " / ")
	}
}

// calls formats the number of latency samples for each operation, so that readers can judge how
// reliable the percentiles are.
func calls(c *Contender) string {
	var parts []string
	for _, step := range []string{drive.StepEnqueue, drive.StepClaim, drive.StepComplete, drive.StepStart} {
		if v, ok := c.Median(Calls(step)); ok {
			parts = append(parts, Number(v, 0))
		}
	}
	if len(parts) == 0 {
		return "–"
	}
	return strings.Join(parts, " / ")
}

// Number formats v with thousands separators and up to digits decimals. Larger values get fewer
// decimals.
func Number(v float64, digits int) string {
	switch {
	case v >= 100:
		digits = 0
	case v >= 10:
		digits = min(digits, 1)
	}
	text := strconv.FormatFloat(v, 'f', digits, 64)
	whole, rest, _ := strings.Cut(text, ".")
	for i := len(whole) - 3; i > 0; i -= 3 {
		whole = whole[:i] + "," + whole[i:]
	}
	if rest == "" {
		return whole
	}
	return whole + "." + rest
}

func (r Ratio) String() string {
	if r.Rounds == 1 {
		return Number(r.Median, 2)
	}
	return fmt.Sprintf("%s (%s–%s)", Number(r.Median, 2), Number(r.Min, 2), Number(r.Max, 2))
}

// ratio returns a function that formats the first contender's f divided by another contender's.
func (m *Measure) ratio(f Figure) func(*Contender) string {
	return func(c *Contender) string {
		first := &m.Contenders[0]
		if r, ok := Compare(first, c, f); ok && c != first {
			return r.String()
		}
		return "–"
	}
}

// conditions describes when, where and how m was measured.
func (m *Measure) conditions() string {
	if m.Quick {
		return "Smoke test: the figures are not meaningful."
	}
	return fmt.Sprintf("Measured on %s at revision %s (%s, PostgreSQL %s). Windows: %d of %g s each.",
		m.Taken.Format(time.DateOnly), m.Revision, m.Machine, m.Postgres, m.Rounds, m.Window)
}

// columns returns the columns of m's results table, omitting those that would be empty.
func (m *Measure) columns() []column {
	all := []column{
		{"messages/s", figure(Rate, 0)},
		{"first row's rate / this", m.ratio(Rate)},
		{"first row's CPU / this", m.ratio(AllCPU)},
		{"enqueue p50/p95/p99 ms", steps("enqueue")},
		{"claim p50/p95/p99 ms", steps("claim")},
		{"complete p50/p95/p99 ms", steps("complete")},
		{"enqueue to start p50/p95/p99 ms", steps("enqueue-to-start")},
		{"samples per window", calls},
		{"client CPU µs/message", figure(ClientCPU, 1)},
		{"server CPU µs/message", figure(ServerCPU, 1)},
		{"database CPU µs/message", figure(DatabaseCPU, 1)},
		{"proxy CPU µs/message", figure(ProxyCPU, 1)},
		{"statements/message", figure(Statements, 4)},
		{"WAL bytes/message", figure(WAL, 0)},
		{"peak MB per replica", figure((*Window).serverPeak, 0)},
		{"messages verified", figure((*Window).verified, 0)},
		{"cores used by others", figure((*Window).Others, 2)},
	}

	out := all[:0]
	for _, c := range all {
		for i := range m.Contenders {
			if len(m.Contenders[i].Windows) > 0 && c.cell(&m.Contenders[i]) != "–" {
				out = append(out, c)
				break
			}
		}
	}
	return out
}

// Table writes the report as Markdown tables, whose columns also line up in a terminal.
func (r *Report) Table(w io.Writer) error {
	for i := range r.Measures {
		m := &r.Measures[i]
		if _, err := fmt.Fprintf(w, "\n%s\n%s\n\n%s", m.Title, m.conditions(), m.table()); err != nil {
			return fmt.Errorf("table: %w", err)
		}
	}
	return nil
}

// table returns a row for each contender that ran, and below them the reasons why others did not.
func (m *Measure) table() string {
	columns := m.columns()
	header := []string{"contender"}
	for _, c := range columns {
		header = append(header, c.title)
	}
	var (
		rows    [][]string
		skipped strings.Builder
	)
	for i := range m.Contenders {
		c := &m.Contenders[i]
		if len(c.Windows) == 0 {
			_, _ = fmt.Fprintf(&skipped, "\n%s: SKIPPED: %s\n", c.Title, strings.Join(strings.Fields(c.Skipped), " "))
			continue
		}
		row := []string{c.Title}
		for _, column := range columns {
			row = append(row, column.cell(c))
		}
		rows = append(rows, row)
	}
	return markdown.Table(header, rows) + skipped.String()
}
