//go:build unix

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A tree identifies the source under test.
type tree struct {
	commit string // "unversioned" outside a git repository
	// doubt says why the source may differ from the commit. It is empty for a clean tree.
	doubt string
}

func currentTree() tree {
	commit, err := exec.Command("git", "rev-parse", "--verify", "HEAD").Output()
	if err != nil {
		return tree{commit: "unversioned", doubt: "git found no commit"}
	}
	t := tree{commit: strings.TrimSpace(string(commit))}
	changes, err := exec.Command("git", "--no-optional-locks", "status", "--porcelain", "--untracked-files=normal").Output()
	first, _, _ := strings.Cut(string(changes), "\n")
	switch {
	case err != nil:
		t.doubt = "git status failed"
	case first != "":
		t.doubt = "uncommitted change: " + strings.TrimSpace(first)
	}
	return t
}

// dir returns the directory that holds the commit's record and logs.
func (t tree) dir() string { return filepath.Join(".tools", "results", t.commit) }

func (t tree) recordFile() string { return filepath.Join(t.dir(), "record.jsonl") }

// A result describes one finished run of a suite.
type result struct {
	Suite   string    `json:"suite"`
	Started time.Time `json:"started"`
	Seconds int       `json:"seconds"`
	// CPUSeconds includes the processes that the suite started and waited for.
	CPUSeconds int  `json:"cpu_seconds"`
	Failed     bool `json:"failed,omitempty"`
	// Missing lists the components for lack of which tests were skipped.
	Missing []string `json:"missing,omitempty"`
	// Uncounted says why the run does not stand for the whole suite on this commit.
	Uncounted string `json:"uncounted,omitempty"`
	Log       string `json:"log"`
}

// String returns a row for a table of results.
func (r result) String() string {
	outcome := "passed"
	switch {
	case r.Failed:
		outcome = "FAILED"
	case len(r.Missing) > 0:
		outcome = "incomplete"
	}
	row := fmt.Sprintf("%-10s %6s  CPU %6s  %s", outcome, minutes(r.Seconds), minutes(r.CPUSeconds), r.Suite)
	if len(r.Missing) > 0 {
		row += " (missing " + strings.Join(r.Missing, ", ") + ")"
	}
	if r.Uncounted != "" {
		row += " (not counted: " + r.Uncounted + ")"
	}
	return row
}

func minutes(seconds int) string { return fmt.Sprintf("%d:%02d", seconds/60, seconds%60) }

// A record holds the results of one commit, oldest first.
type record []result

// save appends a result with a single write, so that several runners can share the file.
func (t tree) save(r result) error {
	line, err := json.Marshal(r)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(t.recordFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	_, err = file.Write(append(line, '\n'))
	return errors.Join(err, file.Close())
}

func (t tree) load() (record, error) {
	text, err := os.ReadFile(t.recordFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var results record
	for line := range bytes.Lines(text) {
		var r result
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, fmt.Errorf("%s is damaged; correct or remove it: %w", t.recordFile(), err)
		}
		results = append(results, r)
	}
	return results, nil
}

// latest returns the suite's last result that counts.
func (rec record) latest(name string) (result, bool) {
	for _, r := range slices.Backward(rec) {
		if r.Suite == name && r.Uncounted == "" {
			return r, true
		}
	}
	return result{}, false
}

// passed reports whether the suite's last result that counts is a pass with nothing missing.
func (rec record) passed(name string) bool {
	r, found := rec.latest(name)
	return found && !r.Failed && len(r.Missing) == 0
}

// printFailures lists every failure of the suites, including those that a later run made good.
func (rec record) printFailures(out io.Writer, suites []suite) {
	heading := "==> Failures so far on this commit\n"
	for _, r := range rec {
		if r.Failed && slices.ContainsFunc(suites, func(s suite) bool { return s.name == r.Suite }) {
			printf(out, "%s%s\n    %s\n", heading, r, r.Log)
			heading = ""
		}
	}
}

// report prints the current commit's record of the suites, and says whether it is complete.
func report(out io.Writer, suites []suite) error {
	t := currentTree()
	rec, err := t.load()
	if err != nil {
		return err
	}
	rec.printFailures(out, suites)
	printf(out, "==> Test record of commit %.12s, with durations in minutes\n", t.commit)
	passed := 0
	for _, s := range suites {
		if r, found := rec.latest(s.name); found {
			printf(out, "%s\n", r)
		} else {
			printf(out, "%-29s  %s\n", "no result", s.name)
		}
		if rec.passed(s.name) {
			passed++
		}
	}
	switch {
	case t.doubt != "":
		printf(out, "The record does NOT cover this tree (%s).\n", t.doubt)
	case passed < len(suites):
		printf(out, "The record is NOT complete: %d of %d suites passed.\n", passed, len(suites))
	default:
		printf(out, "The record is complete: all %d suites passed.\n", passed)
	}
	return nil
}
