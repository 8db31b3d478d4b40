package console

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// period is a span of history that the queue page offers.
type period struct {
	// Param is the value of the "period" parameter.
	Param, Name string
	span, tick  time.Duration
}

func periods() []period {
	return []period{
		{"15m", "15 minutes", 15 * time.Minute, 3 * time.Minute},
		{"", "1 hour", time.Hour, 10 * time.Minute},
		{"24h", "24 hours", 24 * time.Hour, 4 * time.Hour},
	}
}

// charts is the history section of the queue page. List is empty if the history is not available.
type charts struct {
	Period period
	Ticks  []tick
	List   []chart
}

// tick labels the time axis, at a percentage of its length.
type tick struct{ Percent, Label string }

// chart is a line chart in an SVG viewBox of 1000 by 100 units.
type chart struct {
	Title, Unit string
	// Top and Middle label the y axis.
	Top, Middle string
	Series      []series
	// Facts holds pairs of a label and a text.
	Facts [][2]string
}

type series struct {
	// Class is a CSS class. Line and Area are SVG path data.
	Name, Class, Summary, Line, Area string
}

// measure defines one line of a chart. Its value function returns the number to plot for a point
// of the given length.
type measure struct {
	name, class, summary string
	value                func(p point, seconds float64) float64
}

type point = *history.Point

// unit is a unit of the y axis, and the factor that converts a value to it.
type unit struct {
	name   string
	factor float64
}

func peakBacklog(p point, _ float64) float64 { return float64(p.Peak) }

// queueCharts draws h. The backlog ends with the current count, which is more recent than h.
func queueCharts(h history.Series, p period, st *storage.QueueStats) charts {
	out := charts{Period: p}
	if len(h.Points) == 0 {
		return out
	}

	for t := h.End.Truncate(p.tick); h.End.Sub(t) < p.span; t = t.Add(-p.tick) {
		out.Ticks = append(out.Ticks, tick{fmt.Sprintf("%.1f%%", 100-100*h.End.Sub(t).Seconds()/p.span.Seconds()), t.UTC().Format("15:04")})
	}

	h.Points = slices.Clone(h.Points)
	last := &h.Points[len(h.Points)-1]
	last.Peak = max(last.Peak, st.Live())
	sum := h.Total()
	wait := func(d time.Duration) string { return duration.Format(d.Round(time.Millisecond)) }

	failures := newChart("Failures", h, p.span, []unit{{"per " + duration.Format(h.Step), 1}},
		measure{"Expired leases", "active", number(sum.Lost), func(p point, _ float64) float64 { return float64(p.Lost) }},
		measure{"Dead letters", "warn", number(sum.Dead), func(p point, _ float64) float64 { return float64(p.Dead) }},
		measure{"Failed attempts", "bad", number(sum.Failed), func(p point, _ float64) float64 { return float64(p.Failed) }})
	failures.Facts = [][2]string{{"Main error", sum.Errors.Top()}, {"Most leases lost by", sum.Workers.Top()}}
	for i, p := range slices.Backward(h.Points) {
		if p.Failed+p.Lost+p.Dead > 0 {
			start := h.Start.Add(time.Duration(i) * h.Step)
			failures.Facts = append(failures.Facts, [2]string{"Last failure", start.UTC().Format("about 15:04 UTC on 2006-01-02")})
			break
		}
	}

	out.List = []chart{
		backlogChart(h, p, st, sum.Peak),
		newChart("Throughput", h, p.span, []unit{{"per second", 1}, {"per minute", 60}},
			measure{"Enqueued", "active", number(sum.Enqueued), func(p point, s float64) float64 { return float64(p.Enqueued) / s }},
			measure{"Completed", "good", number(sum.Completed), func(p point, s float64) float64 { return float64(p.Completed) / s }}),
		failures,
		newChart("Wait time", h, p.span, []unit{{"hours", 1.0 / 3600}, {"minutes", 1.0 / 60}, {"seconds", 1}, {"milliseconds", 1000}},
			measure{"Longest", "warn", wait(sum.MaxWait), func(p point, _ float64) float64 { return p.MaxWait.Seconds() }},
			measure{"Mean", "active", wait(sum.MeanWait()), func(p point, _ float64) float64 { return p.MeanWait().Seconds() }}),
	}
	return out
}

// backlogChart draws the number of unfinished messages. The history does not record which of its
// counts were estimates, so every large one is marked.
func backlogChart(h history.Series, p period, st *storage.QueueStats, peak int64) chart {
	now := countText(*st, "ready", "scheduled", "retrying", "blocked", "running", "lease-expired")
	most := statusCount{Count: peak, Estimated: peak >= storage.DefaultCountLimit}
	name := "messages"
	if most.Estimated {
		name = "messages, estimated"
	}
	return newChart("Backlog", h, p.span, []unit{{name, 1}},
		measure{"Unfinished", "active", now + " now, " + most.Text() + " at most", peakBacklog})
}

// sparkline charts the recent number of unfinished messages.
func sparkline(h history.Series) []series {
	return newChart("", h, h.End.Sub(h.Start), []unit{{"", 1}}, measure{class: "active", value: peakBacklog}).Series
}

// inOut returns the recent rates at which messages were enqueued and completed, or "".
func inOut(h history.Series) string {
	const window = 30 * time.Second
	if len(h.Points) == 0 {
		return ""
	}
	sum := h.Written().Last(window).Total()
	return rate(float64(sum.Enqueued)/window.Seconds()) + " / " + rate(float64(sum.Completed)/window.Seconds())
}

// newChart draws every point, so that a single one stands out. It uses the first unit in which the
// largest value is at least 2, or else the last.
func newChart(title string, h history.Series, span time.Duration, units []unit, measures ...measure) chart {
	xs := make([]float64, len(h.Points))
	values := make([][]float64, len(measures))
	top := 0.0
	for i := range h.Points {
		left := h.End.Sub(h.Start) - time.Duration(i)*h.Step
		length := min(h.Step, left)
		xs[i] = 1000 * (1 - (left-length).Seconds()/span.Seconds())
		for k, m := range measures {
			values[k] = append(values[k], m.value(&h.Points[i], length.Seconds()))
			top = max(top, values[k][i])
		}
	}

	for len(units) > 1 && top*units[0].factor < 2 {
		units = units[1:]
	}
	top = axisTop(top * units[0].factor)

	c := chart{Title: title, Unit: units[0].name, Top: rate(top), Middle: rate(top / 2)}
	for k := 0; k < len(measures) && len(xs) > 0; k++ {
		var line strings.Builder
		for i, v := range values[k] {
			fmt.Fprintf(&line, " %.0f,%.1f", xs[i], 100*(1-v*units[0].factor/top))
		}
		c.Series = append(c.Series, series{
			Name: measures[k].name, Class: measures[k].class, Summary: measures[k].summary,
			Line: "M" + line.String(), Area: fmt.Sprintf("M %.0f,100%s 1000,100 Z", xs[0], line.String()),
		})
	}
	return c
}

// axisTop returns the top value of the y axis. It rounds largest up to an even multiple of a power
// of ten, so that the label at the middle of the axis is also a round number.
func axisTop(largest float64) float64 {
	step := 2 * math.Pow(10, math.Floor(math.Log10(max(largest, 1))))
	return step * max(1, math.Ceil(largest/step))
}
