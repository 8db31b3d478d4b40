// Command testreport reads "go test -json" output on standard input. It prints one line per
// package and the output of failed tests, followed by a summary of skipped and failed tests. It
// exits with status 1 if anything failed or no test passed.
//
// With -brief, the summary counts the skipped tests instead of listing their reasons. -omitted gives
// the number of packages that the run left out. -progress adds a line for each test as it ends.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

func main() {
	var o options
	flag.BoolVar(&o.brief, "brief", false, "count the skipped tests instead of listing their reasons")
	flag.IntVar(&o.omitted, "omitted", 0, "the number of packages that the run left out")
	flag.BoolVar(&o.progress, "progress", false, "print the result and duration of each test as it ends")
	flag.Parse()
	if !run(os.Stdin, os.Stdout, o) {
		os.Exit(1)
	}
}

type options struct {
	brief    bool
	omitted  int
	progress bool
}

// event is one line of input; see "go doc test2json".
type event struct {
	Action, Package, Test, Output string
	Time                          time.Time
}

type report struct {
	out io.Writer
	// running holds the output of unfinished tests by package and test name. The empty name
	// holds the package's own output.
	running map[string]map[string][]string
	skipped map[string][]string // reason -> the package of each skipped test
	failed  []string            // one excerpt per failure
	passed  int
	started map[string]time.Time // by package and test name; only with -progress
}

var (
	// logLine matches the first line of a t.Log or t.Skip message.
	logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)
	// cause matches the lines that usually explain a failure.
	cause = regexp.MustCompile(`^\s*(\S+\.go:\d+:|Error:|Messages:|expected *:|actual *:|panic:|fatal error:|WARNING: DATA RACE|goleak:|signal:)`)
)

// run writes the report and returns whether the test run succeeded.
func run(in io.Reader, out io.Writer, o options) bool {
	r := &report{
		out:     out,
		running: map[string]map[string][]string{},
		skipped: map[string][]string{},
		started: map[string]time.Time{},
	}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			e.Output = lines.Text() + "\n"
		}
		if o.progress && e.Test != "" {
			r.printProgress(e)
		}
		r.add(e)
	}
	if err := lines.Err(); err != nil {
		r.failed = append(r.failed, "read test output: "+err.Error())
	}
	if o.brief {
		r.countSkips(o.omitted)
	} else {
		r.listSkips()
	}
	r.conclude()
	return len(r.failed) == 0 && r.passed > 0
}

func (r *report) printf(format string, args ...any) { _, _ = fmt.Fprintf(r.out, format, args...) }

// printProgress prints a line when a test ends. It ignores the duration that go test reports, which
// leaves out a test's parallel subtests.
func (r *report) printProgress(e event) {
	name := e.Package + " " + e.Test
	switch e.Action {
	case "run", "cont":
		r.started[name] = e.Time
	case "pass", "skip", "fail":
		r.printf("%s %7.1fs  %s\n", e.Action, e.Time.Sub(r.started[name]).Seconds(), e.Test)
	}
}

func (r *report) add(e event) {
	if e.Package == "" { // compiler output
		r.printf("%s", e.Output)
		return
	}
	pkg := strings.TrimPrefix(e.Package, "github.com/queuebox/queuebox/")
	if r.running[pkg] == nil {
		r.running[pkg] = map[string][]string{}
	}
	tests := r.running[pkg]
	output := tests[e.Test]
	switch {
	case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
		tests[e.Test] = append(output, e.Output)
		return
	case e.Action == "pass" && e.Test != "":
		r.passed++
	case e.Action == "pass" && len(output) > 0:
		r.printf("%s", output[len(output)-1]) // the package's summary line, such as "ok  pkg  1.2s"
	case e.Action == "skip" && e.Test != "":
		reason := skipReason(output)
		r.skipped[reason] = append(r.skipped[reason], pkg)
	case e.Action == "fail" && e.Test != "":
		r.fail(pkg+" "+e.Test, output)
	case e.Action == "fail":
		// After a panic or timeout, the cause is in the output of a test that never finished.
		for _, name := range slices.Sorted(maps.Keys(tests)) {
			if name != "" {
				r.fail(pkg+" "+name+" (unfinished)", tests[name])
			}
		}
		r.fail(pkg, output)
	default:
		return
	}
	delete(tests, e.Test)
}

// fail prints a failure in full and keeps an excerpt for the summary.
func (r *report) fail(name string, output []string) {
	r.printf("%s", strings.Join(output, ""))
	excerpt := []string{name}
	for _, line := range output {
		if cause.MatchString(line) && len(excerpt) <= 8 {
			excerpt = append(excerpt, fmt.Sprintf("%.200s", strings.TrimSpace(line)))
		}
	}
	r.failed = append(r.failed, strings.Join(excerpt, "\n      "))
}

// skipReason returns the last message that a skipped test logged. It replaces every message that
// starts with "slow:" with one fixed text, so that the summary groups those tests.
func skipReason(output []string) string {
	var reason string
	for _, line := range output {
		if m := logLine.FindStringSubmatch(line); m != nil {
			reason = m[1]
		}
	}
	if strings.HasPrefix(reason, "slow:") {
		return "slow: run make test-all"
	}
	return cmp.Or(reason, "no reason given")
}

func (r *report) countSkips(omittedPackages int) {
	skipped := 0
	for _, tests := range r.skipped {
		skipped += len(tests)
	}
	r.printf("\nLeft to other suites (see make suites): %d tests and %d packages\n", skipped, omittedPackages)
}

func (r *report) listSkips() {
	if len(r.skipped) > 0 {
		r.printf("\nSkipped tests, by reason:\n")
	}
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		n := len(r.skipped[reason])
		packages := slices.Compact(slices.Sorted(slices.Values(r.skipped[reason])))
		where := strings.Join(packages, ", ")
		if len(packages) > 3 {
			where = fmt.Sprintf("%d packages", len(packages))
		}
		r.printf("%5d  %s (%s)\n", n, reason, where)
	}
}

func (r *report) conclude() {
	switch {
	case len(r.failed) > 0:
		r.printf("\nFailures (full output above):\n  %s\n", strings.Join(r.failed, "\n  "))
	case r.passed == 0:
		r.printf("No test ran\n")
	default:
		r.printf("%d tests passed\n", r.passed)
	}
}
