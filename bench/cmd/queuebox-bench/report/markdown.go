package report

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// Markers that delimit the generated section of a Markdown file.
const (
	markBegin = "<!-- Begin queuebox-bench output. Do not edit. -->"
	markEnd   = "<!-- End queuebox-bench output. -->"
)

// ErrNoMarkers indicates that a Markdown file has no generated section to replace.
var ErrNoMarkers = errors.New("the page must contain the queuebox-bench begin and end markers, in that order")

// Page replaces the generated section of the Markdown file at path.
func (r *Report) Page(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("page: %w", err)
	}
	page, err := splice(string(text), r.Markdown())
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return Replace(path, []byte(page))
}

// splice returns page with the text between markBegin and markEnd replaced by section.
func splice(page, section string) (string, error) {
	head, rest, ok := strings.Cut(page, markBegin)
	if !ok {
		return "", ErrNoMarkers
	}
	_, foot, ok := strings.Cut(rest, markEnd)
	if !ok {
		return "", ErrNoMarkers
	}
	return head + markBegin + "\n\n" + strings.TrimSpace(section) + "\n\n" + markEnd + foot, nil
}

// howFormed is the report paragraph that explains how the results are aggregated.
const howFormed = `Each figure, including each percentile, is the median over a contender's windows. Ratios are
computed within each round and shown as median (minimum–maximum), so they can differ from the
ratio of two table entries. A wide range indicates noise. A measurement with one round has no range.

A ratio is the result of a QueueBox contender divided by that of the contender named after "against".
Rows compare throughput unless they name another quantity. CPU is the total CPU time per message
of the client, server and database.
A stretch value is a more ambitious, optional target.

Some targets compare contenders that use different batch sizes or caller counts. Three of those targets
are followed by a "like for like" row, in which both sides enqueue in the same way.

`

// Markdown renders the report as Markdown. The image links assume that the charts are in a
// directory named benchmarks, next to the Markdown file.
func (r *Report) Markdown() string {
	var s strings.Builder
	s.WriteString("## Targets\n\n")
	s.WriteString(howFormed)
	s.WriteString("| measure | target | measured | status |\n|---|---|---|---|\n")
	for _, v := range r.Evaluate() {
		fmt.Fprintf(&s, "| %s | %s | %s | %s |\n", v.What, v.Target, v.Measured, v.Status())
	}
	for i := range r.Measures {
		r.Measures[i].markdown(&s)
	}
	return s.String()
}

func (m *Measure) markdown(s *strings.Builder) {
	fmt.Fprintf(s, "\n## %s\n\n", m.Title)
	s.WriteString(m.conditions() + "\n\n")
	if m.chart() != "" {
		fmt.Fprintf(s, "![%s](benchmarks/%s.svg)\n\n", m.Title, m.Name)
	}
	columns := m.columns()
	s.WriteString("| contender |")
	for _, c := range columns {
		s.WriteString(" " + c.title + " |")
	}
	s.WriteString("\n|---|" + strings.Repeat("---|", len(columns)) + "\n")
	for i := range m.Contenders {
		c := &m.Contenders[i]
		if len(c.Windows) == 0 {
			fmt.Fprintf(s, "| %s | skipped: %s |%s\n", c.Title, oneLine(c.Skipped), strings.Repeat(" |", max(len(columns)-1, 0)))
			continue
		}
		fmt.Fprintf(s, "| %s |", c.Title)
		for _, column := range columns {
			s.WriteString(" " + column.cell(c) + " |")
		}
		s.WriteString("\n")
	}
	m.ratios(s)
	s.WriteString("\nVersions and settings:\n\n")
	for i := range m.Contenders {
		c := &m.Contenders[i]
		fmt.Fprintf(s, "- %s (%s): %s\n", c.Title, c.Version, c.Settings)
	}
}

// conditions describes when, where and how m was measured.
func (m *Measure) conditions() string {
	var s strings.Builder
	if m.Quick {
		s.WriteString("Smoke test: the figures are not meaningful. ")
	}
	fmt.Fprintf(&s, "Measured %s at revision `%s`, on %s, PostgreSQL %s", m.Taken.Format("2006-01-02 15:04 MST"), m.Revision, m.Machine, m.Postgres)
	if m.Command != "" {
		fmt.Fprintf(&s, ", by `%s`", m.Command)
	}
	seconds, load, others := m.span((*Window).length), m.span((*Window).load), m.span((*Window).Others)
	windows := Number(m.Window, 1)
	if m.Name == Published && seconds != "" {
		windows = seconds // draining a backlog has no fixed duration
	}
	fmt.Fprintf(&s, ". Rounds: %d, with windows of %s s", m.Rounds, windows)
	if m.Name == Published {
		s.WriteString(" (until the backlog is empty, without a warm-up)")
	} else if m.Warmup > 0 {
		fmt.Fprintf(&s, " after a warm-up of %s s", Number(m.Warmup, 1))
	}
	fmt.Fprintf(&s, "; each figure is the %s. Payload: %s bytes of %s", m.middle(), Number(float64(m.Payload), 0), cmp.Or(m.Bodies, "one letter repeated"))
	if m.Name != LatencyOf && m.Workload == "" {
		fmt.Fprintf(&s, ". Backlog: %s messages", Number(float64(m.Backlog), 0))
	}
	s.WriteString(".")
	if m.Workload != "" {
		fmt.Fprintf(&s, " %s The idle round trip to the database took %s ms.", m.Workload, m.span((*Window).roundTrip))
	}
	if load != "" {
		fmt.Fprintf(&s, " The load average before a window was %s, partly caused by earlier windows.", load)
	}
	if others != "" {
		fmt.Fprintf(&s, " Other processes and kernel threads used %s cores during the windows.", others)
	}
	return s.String()
}

// middle returns the label that tells readers how the results of m's rounds were combined, such as
// "median".
func (m *Measure) middle() string {
	switch m.Rounds {
	case 1:
		return "result of one round"
	case 2:
		return "mean of two"
	}
	return "median"
}

func (w *Window) length() float64 { return w.Seconds }

func (w *Window) roundTrip() float64 { return w.RoundTrip * 1000 }

func (w *Window) load() float64 {
	if w.LoadBefore <= 0 {
		return unknown
	}
	return w.LoadBefore
}

// span formats the minimum and maximum of metric f over all measurement windows. It returns "" if f
// was never measured.
func (m *Measure) span(f Figure) string {
	var all []float64
	for i := range m.Contenders {
		for j := range m.Contenders[i].Windows {
			if v := f(&m.Contenders[i].Windows[j]); v != unknown {
				all = append(all, v)
			}
		}
	}
	if len(all) == 0 {
		return ""
	}
	least, most := Number(slices.Min(all), 2), Number(slices.Max(all), 2)
	if least == most {
		return least
	}
	return least + "–" + most
}

// ratios writes a table that compares the throughput of each QueueBox configuration with that of
// each competing system. It does so only for the Throughput, Payload4K and Production scenarios.
func (m *Measure) ratios(s *strings.Builder) {
	if m.Name != Throughput && m.Name != Payload4K && m.Name != Production {
		return
	}
	var ours, peers []*Contender
	for i := range m.Contenders {
		c := &m.Contenders[i]
		switch {
		case len(c.Windows) == 0 || c.Name == "echo":
		case strings.HasPrefix(c.Name, "queuebox"):
			ours = append(ours, c)
		default:
			peers = append(peers, c)
		}
	}
	if len(ours) == 0 || len(peers) == 0 {
		return
	}
	s.WriteString("\nEach cell below is the throughput of a QueueBox configuration (column) divided by that of another system (row).")
	if m.Rounds > 1 {
		s.WriteString(" The range over the rounds is in parentheses.")
	}
	s.WriteString("\n\n| against |")
	for _, c := range ours {
		s.WriteString(" " + strings.TrimPrefix(c.Title, "QueueBox ") + " |")
	}
	s.WriteString("\n|---|" + strings.Repeat("---|", len(ours)) + "\n")
	for _, p := range peers {
		fmt.Fprintf(s, "| %s |", p.Title)
		for _, c := range ours {
			cell := "–"
			if ratio, ok := Compare(c, p, Rate); ok {
				cell = ratio.String()
			}
			s.WriteString(" " + cell + " |")
		}
		s.WriteString("\n")
	}
}

// oneLine flattens and truncates text to fit in a table cell.
func oneLine(text string) string {
	const most = 200
	line := []rune(strings.ReplaceAll(strings.Join(strings.Fields(text), " "), "|", "/"))
	if len(line) > most {
		return string(line[:most]) + "…"
	}
	return string(line)
}
