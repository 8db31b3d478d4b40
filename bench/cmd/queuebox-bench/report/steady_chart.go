package report

import (
	"fmt"
	"math"
	"strings"
)

// The size of a panel's plot area, in pixels.
const plotWidth, plotHeight = 400.0, 200.0

// panel is one of the four charts. Its values function returns the values of the solid and the
// dashed line.
type panel struct {
	title       string
	logarithmic bool
	values      func(*SteadyRun, *Sample) [2]float64
}

func color(run *SteadyRun) string {
	if run.Name == "queuebox" {
		return "#0072b2"
	}
	return "#d55e00"
}

// chart draws all runs as one SVG image.
func (r *Steady) chart() []byte {
	var b strings.Builder
	b.WriteString(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 980 610" font-family="sans-serif" font-size="12">` + "\n" +
		`<rect width="980" height="610" fill="white"/>` + "\n" +
		`<text x="490" y="598" text-anchor="middle">Minutes since the start. In the shaded period, a reporting transaction holds a snapshot.</text>` + "\n")
	for i, run := range r.Runs {
		fmt.Fprintf(&b, `<text x="%d" y="24" font-size="13" fill="%s">■ %s</text>`+"\n", 70+480*i, color(run), run.title())
	}
	for i, p := range []panel{
		{"Messages/s: handled, and offered (dashed)", false, func(run *SteadyRun, s *Sample) [2]float64 { return [2]float64{s.Rate, float64(run.Rate)} }},
		{"p99 in ms: until handler start, and enqueue only (dashed)", true, func(_ *SteadyRun, s *Sample) [2]float64 { return [2]float64{s.P99, s.EnqueueP99} }},
		{"Size in MB: tables, and indexes (dashed)", false, func(_ *SteadyRun, s *Sample) [2]float64 { return [2]float64{s.Tables, s.Indexes} }},
		{"Memory in MB: larger replica, and client (dashed)", false, func(_ *SteadyRun, s *Sample) [2]float64 { return [2]float64{s.Server, s.Client} }},
	} {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)"><text y="-12" font-weight="bold">%s</text>`+"\n", 70+480*(i%2), 75+275*(i/2), p.title)
		p.draw(&b, r.Runs)
		b.WriteString("</g>\n")
	}
	return []byte(b.String() + "</svg>")
}

func (p panel) draw(b *strings.Builder, runs []*SteadyRun) {
	seconds, highest := 1.0, 10.0
	for _, run := range runs {
		for i := range run.Samples {
			v := p.values(run, &run.Samples[i])
			seconds = max(seconds, run.Duration, run.Samples[i].At)
			highest = max(highest, v[0], v[1])
		}
	}

	// The vertical axis has ticks at equal steps. A logarithmic one starts at 1.
	scale := func(v float64) float64 { return v }
	unscale := func(v float64) float64 { return v }
	step := tick(highest)
	if p.logarithmic {
		scale = func(v float64) float64 { return math.Log10(max(v, 1)) }
		unscale = func(v float64) float64 { return math.Pow(10, v) }
		step = 1
	}

	top := step * math.Ceil(scale(highest)/step)
	x := func(at float64) float64 { return plotWidth * min(at/seconds, 1) }
	y := func(scaled float64) float64 { return plotHeight * (1 - scaled/top) }

	for _, run := range runs {
		fmt.Fprintf(b, `<path d="M%.1f 0V%g H%.1f V0" fill="#eee"/>`+"\n", x(run.SnapshotAt), plotHeight, x(run.SnapshotAt+run.SnapshotFor))
	}
	for v := 0.0; v <= top; v += step {
		fmt.Fprintf(b, `<path d="M0 %.1f H%g" stroke="#ccc"/><text x="-6" y="%.1f" text-anchor="end">%s</text>`+"\n", y(v), plotWidth, y(v)+4, Number(unscale(v), 0))
	}
	for minute := 0.0; minute*60 <= seconds*1.001; minute += tick(seconds / 60) {
		fmt.Fprintf(b, `<text x="%.1f" y="%g" text-anchor="middle">%.3g</text>`+"\n", x(minute*60), plotHeight+18, minute)
	}

	for _, run := range runs {
		for line, dashes := range []string{"none", "4 3"} {
			var points strings.Builder
			drawn := false
			for i := range run.Samples {
				// Zero means no latency or no server, but a throughput of zero belongs in the line.
				v := p.values(run, &run.Samples[i])[line]
				if v > 0 || !p.logarithmic {
					fmt.Fprintf(&points, "%.1f,%.1f ", x(run.Samples[i].At), y(scale(v)))
				}
				drawn = drawn || v > 0
			}
			if drawn {
				fmt.Fprintf(b, `<polyline points="%s" fill="none" stroke="%s" stroke-width="%g" stroke-dasharray="%s"/>`+"\n", &points, color(run), 1.5-0.5*float64(line), dashes)
			}
		}
	}
}

// tick returns a round step that divides the range from 0 to highest into at most eight parts.
func tick(highest float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(highest/8)))
	for _, factor := range []float64{1, 2, 5} {
		if highest <= 8*factor*unit {
			return factor * unit
		}
	}
	return 10 * unit
}
