package report

import (
	"cmp"
	"fmt"
	"html"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
)

// The layout of the comparison chart, in pixels.
const (
	barsWidth  = 490
	labelWidth = 215
	longestBar = 205.0
	barPitch   = 22
	barsMargin = 62
)

// comparison is one panel of the comparison chart. It has a bar for each contender that ran.
type comparison struct {
	title, unit   string
	measure       string
	figure        Figure
	lowerIsBetter bool
	contenders    []string
}

// comparisons returns the rows of panels. They include the measures in which QueueBox is behind.
func comparisons() [][]comparison {
	production := []string{"queuebox", "river", "pg-boss", "bullmq"}
	smallTeam := []string{"queuebox-prefetch", "queuebox", "river"}
	batches := []string{"queuebox-batch-1000", "river", "pg-boss-1000", "graphile-worker-local", "pgmq-delete-1000"}
	return [][]comparison{
		{
			{title: "Production profile at full load", unit: "messages/s", measure: "production", figure: Rate, contenders: production},
			{title: "Batches of small messages", unit: "messages/s", measure: "throughput", figure: Rate, contenders: batches},
		},
		{
			{
				title: "Latency at 100 messages/s", unit: "p99 in ms from enqueue to handler", measure: "production-latency",
				figure: Percentile(drive.StepStart, 99), lowerIsBetter: true, contenders: production,
			},
			{
				title: "CPU at 100 messages/s", unit: "µs per message in all processes", measure: "production-latency",
				figure: AllCPU, lowerIsBetter: true, contenders: production,
			},
		},
		{
			{title: "Small team: 4 handlers", unit: "messages/s", measure: "pool-4", figure: Rate, contenders: smallTeam},
			{title: "Small team: 16 handlers", unit: "messages/s", measure: "pool-16", figure: Rate, contenders: smallTeam},
		},
		{
			{title: "Enqueue in your transaction: rate", unit: "messages/s", measure: "transactions", figure: Rate, contenders: smallTeam},
			{title: "Enqueue in your transaction: WAL", unit: "bytes per message", measure: "transactions", figure: WAL, lowerIsBetter: true, contenders: smallTeam},
		},
		{
			{
				title: "Enqueue in your transaction: latency at 100 messages/s", unit: "p99 in ms from enqueue to handler", measure: "transactions-latency",
				figure: Percentile(drive.StepStart, 99), lowerIsBetter: true, contenders: smallTeam,
			},
			{
				title: "Enqueue in your transaction: CPU at 100 messages/s", unit: "µs per message in all processes", measure: "transactions-latency",
				figure: AllCPU, lowerIsBetter: true, contenders: smallTeam,
			},
		},
	}
}

type bar struct {
	label string
	value float64
	ours  bool
}

// bars returns the medians of the contenders that have one, the best first.
func (c *comparison) bars(r *Report) []bar {
	m := r.Measure(c.measure)
	if m == nil {
		return nil
	}
	var bars []bar
	for _, name := range c.contenders {
		contender := m.Contender(name)
		if contender == nil {
			continue
		}
		if value, ok := contender.Median(c.figure); ok {
			bars = append(bars, bar{label: contender.Title, value: value, ours: strings.HasPrefix(name, "queuebox")})
		}
	}
	slices.SortFunc(bars, func(a, b bar) int { return cmp.Compare(a.value, b.value) })
	if !c.lowerIsBetter {
		slices.Reverse(bars)
	}
	return bars
}

func (c *comparison) draw(b *strings.Builder, bars []bar) {
	better := "higher"
	if c.lowerIsBetter {
		better = "lower"
	}
	fmt.Fprintf(b, `<text font-size="14" font-weight="bold">%s</text><text y="17" fill="#555">%s; %s is better</text>`+"\n", c.title, c.unit, better)
	highest := 1.0
	for _, x := range bars {
		highest = max(highest, x.value)
	}
	for i, x := range bars {
		fill := "#aaa"
		if x.ours {
			fill = "#0072b2"
		}
		y := 28 + barPitch*i
		length := longestBar * x.value / highest
		fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="end">%s</text>`, labelWidth-8, y+12, html.EscapeString(x.label))
		fmt.Fprintf(b, `<rect x="%d" y="%d" width="%.1f" height="16" fill="%s"/>`, labelWidth, y, length, fill)
		fmt.Fprintf(b, `<text x="%.1f" y="%d">%s</text>`+"\n", labelWidth+length+5, y+12, Number(x.value, 0))
	}
}

// chart draws the comparisons that have results as one SVG image.
func (r *Report) chart() []byte {
	var panels strings.Builder
	top := 28
	for _, row := range comparisons() {
		height := 0
		for column := range row {
			bars := row[column].bars(r)
			if len(bars) == 0 {
				continue
			}
			fmt.Fprintf(&panels, `<g transform="translate(%d %d)">`+"\n", 15+barsWidth*column, top)
			row[column].draw(&panels, bars)
			panels.WriteString("</g>\n")
			height = max(height, barsMargin+barPitch*len(bars))
		}
		top += height
	}
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="12">`+"\n"+
		`<rect width="%[1]d" height="%[2]d" fill="white"/>`+"\n%[3]s</svg>", 2*barsWidth+15, top-20, &panels)
}
