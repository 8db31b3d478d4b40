//go:build unix

// Command suites runs the test suites of table.go and records their results under the current
// commit. The Makefile runs it in the repository's root directory:
//
//	suites run NAME...      run these suites or groups
//	suites resume NAME...   run those that have not yet passed on this commit
//	suites report NAME...   print their record on this commit
//	suites list             list the suites
//
// It reads TESTFLAGS, SDKS and JOBS from the environment. See docs/internals/testing.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
)

func main() {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	err := execute(ctx, os.Stdout, table(), os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: suites list, or suites run|resume|report NAME")

func execute(ctx context.Context, out io.Writer, table []suite, args []string) error {
	if slices.Equal(args, []string{"list"}) {
		list(out, table)
		return nil
	}
	if len(args) < 2 {
		return errUsage
	}
	suites, err := choose(table, args[1:])
	if err != nil {
		return err
	}
	jobs, err := strconv.Atoi(cmp.Or(os.Getenv("JOBS"), strconv.Itoa(suitesAtOnce)))
	if err != nil || jobs < 1 {
		return fmt.Errorf("JOBS is %q; use a positive number", os.Getenv("JOBS"))
	}
	r := &runner{
		out:       out,
		jobs:      jobs,
		testFlags: os.Getenv("TESTFLAGS"),
		sdks:      cmp.Or(os.Getenv("SDKS"), allSDKs),
	}
	switch args[0] {
	case "run":
		return r.run(ctx, suites)
	case "resume":
		return r.resume(ctx, suites)
	case "report":
		return report(out, suites)
	default:
		return errUsage
	}
}

// choose returns the suites that the names select. A name is that of a suite or of a group.
func choose(table []suite, names []string) ([]suite, error) {
	var chosen []suite
	for _, name := range names {
		before := len(chosen)
		for _, s := range table {
			if s.name == name || s.group == name {
				chosen = append(chosen, s)
			}
		}
		if len(chosen) == before {
			return nil, fmt.Errorf("no suite is named %q; make suites lists them", name)
		}
	}
	return chosen, nil
}

func list(out io.Writer, table []suite) {
	printf(out, "Run one with make test SUITE=name.\n")
	for _, section := range []struct{ group, heading string }{
		{groupAll, "make test-all"},
		{groupTorture, "make torture"},
		{groupSmoke, "make test SUITE=smoke, as in CI"},
		{"", "Others"},
	} {
		printf(out, "\n%s:\n", section.heading)
		for _, s := range table {
			if s.group == section.group {
				printf(out, "  %-20s %s\n", s.name, s.about)
			}
		}
	}
}

func printf(out io.Writer, format string, args ...any) { _, _ = fmt.Fprintf(out, format, args...) }
