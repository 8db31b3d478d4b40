// Package need lets a test declare what it needs besides Go: a database server, another program,
// more time than "go test -short" allows, or a build without the race detector.
//
// A test whose component is missing is skipped, unless [EnvRequire] requires the component. CI
// sets that variable so that a broken installation cannot silently reduce coverage.
//
// Suites select tests by the end of their names: _NoRace for a test that calls [NoRace], and _Torture
// for one that calls [Size] or [FullSize].
package need

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// EnvRequire names the variable that lists required components, separated by commas. "all"
// requires every component and "-name" exempts one, as in "all,-mssql".
const EnvRequire = "QUEUEBOX_TEST_REQUIRE"

// EnvEngines names the variable that lists the engines of a test run, separated by commas. If it is
// empty, the run covers every engine. scripts/test sets it.
const EnvEngines = "QUEUEBOX_TEST_ENGINES"

// EnvMissing names the variable that names a file. [Missing] appends a line to it for each test that
// it skips, so that the suite is not recorded as complete.
const EnvMissing = "QUEUEBOX_TEST_MISSING"

// Engine skips the test if [EnvEngines] leaves the engine to another run.
func Engine(tb testing.TB, name string) {
	tb.Helper()
	if listed := os.Getenv(EnvEngines); listed != "" && !slices.Contains(strings.Split(listed, ","), name) {
		tb.Skipf("runs on %s, which another suite covers", name)
	}
}

// Missing skips the test, or fails it if component is required. The remedy tells the reader how
// to provide the component.
func Missing(tb testing.TB, component, remedy string) {
	tb.Helper()
	listed := strings.Split(os.Getenv(EnvRequire), ",")
	if slices.Contains(listed, component) || slices.Contains(listed, "all") && !slices.Contains(listed, "-"+component) {
		tb.Fatalf("%s requires %s, which is missing: %s", EnvRequire, component, remedy)
	}
	if err := noteMissing(component); err != nil {
		tb.Fatalf("note that %s is missing: %v", component, err)
	}
	tb.Skipf("needs %s: %s", component, remedy)
}

func noteMissing(component string) error {
	name := os.Getenv(EnvMissing)
	if name == "" {
		return nil
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = file.WriteString(component + "\n")
	return errors.Join(err, file.Close())
}

// Program returns the path of the named executable, or calls [Missing]. It searches PATH and then
// /usr/sbin, where Debian installs servers. Under "go test -short" it skips the test instead, so that
// the quick suite runs the same tests on every machine.
func Program(tb testing.TB, name string) string {
	tb.Helper()
	if name != "bash" { // the quick suite is itself a bash script
		Slow(tb, "runs "+name)
	}
	for _, candidate := range []string{name, "/usr/sbin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	Missing(tb, name, "install it on PATH")
	return ""
}

// Slow skips the test under "go test -short". The reason says why the test is slow.
func Slow(tb testing.TB, reason string) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("slow: " + reason)
	}
}

// NoRace skips the test under the race detector. The reason says why the detector would distort the
// test or be wasted on it. The test's name must end in _NoRace, so that the suite "norace" runs it.
func NoRace(tb testing.TB, reason string) {
	tb.Helper()
	requireSuffix(tb, "_NoRace")
	if RaceEnabled {
		tb.Skipf("run make test SUITE=norace: %s", reason)
	}
}

// FullSize skips the test unless QUEUEBOX_TEST_FULL_SIZE is set. Use it for a long test that checks
// a test suite or a benchmark, not the server itself. The reason says why the test is slow. The
// test's name must end in _Torture.
func FullSize(tb testing.TB, reason string) {
	tb.Helper()
	requireSuffix(tb, "_Torture")
	if !Size(false, true) {
		tb.Skip("run make torture, or set QUEUEBOX_TEST_FULL_SIZE: " + reason)
	}
}

// Size selects the size or duration of a load test. It returns full if QUEUEBOX_TEST_FULL_SIZE is
// set, as it is by "make torture", and normal otherwise. That command repeats the conformance suite
// and the tests whose names end in _Torture.
func Size[T any](normal, full T) T {
	if os.Getenv("QUEUEBOX_TEST_FULL_SIZE") != "" {
		return full
	}
	return normal
}

func requireSuffix(tb testing.TB, suffix string) {
	tb.Helper()
	function, _, _ := strings.Cut(tb.Name(), "/")
	if !strings.HasSuffix(function, suffix) {
		tb.Fatalf("no suite would run %s; rename it to %s", function, function+suffix)
	}
}
