//go:build unix

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// stopTimeout is how long a suite's processes may take to exit before they are killed.
const stopTimeout = time.Minute

var errInterrupted = errors.New("interrupted; the unfinished suites were not recorded")

type runner struct {
	jobs      int
	testFlags string
	sdks      string

	mu  sync.Mutex // guards out while suites run
	out io.Writer
}

func (r *runner) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	printf(r.out, format, args...)
}

// resume runs the suites that have not passed on this commit, and then reports on them all.
func (r *runner) resume(ctx context.Context, suites []suite) error {
	t := currentTree()
	rec, err := t.load()
	if err != nil {
		return err
	}
	rec.printFailures(r.out, suites)
	if t.doubt != "" {
		r.printf("==> Every suite runs, and no result will count (%s)\n", t.doubt)
	}
	var remaining []suite
	for _, s := range suites {
		if t.doubt == "" && r.filter(s) == "" && rec.passed(s.name) {
			r.printf("==> skipped %s, which has passed on this commit\n", s.name)
		} else {
			remaining = append(remaining, s)
		}
	}
	err = r.run(ctx, remaining)
	return errors.Join(err, report(r.out, suites))
}

// run starts the suites in order and continues after a failure.
func (r *runner) run(ctx context.Context, suites []suite) error {
	started := time.Now()
	results := make([]result, len(suites))
	errs := make([]error, len(suites))
	slots := make(chan struct{}, r.jobs)
	var running sync.WaitGroup
	for i, s := range suites {
		if s.alone {
			running.Wait()
		}
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			results[i], errs[i] = r.runOne(ctx, s, len(suites) == 1 || s.showsProgress())
			<-slots
		})
		if s.alone {
			running.Wait()
		}
	}
	running.Wait()
	if ctx.Err() != nil {
		return errInterrupted
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if len(results) > 1 {
		r.summarize(results, time.Since(started))
	}
	for i, res := range results {
		if res.Failed {
			errs[i] = fmt.Errorf("suite %s failed; its log is %s", res.Suite, res.Log)
		}
	}
	return errors.Join(errs...)
}

// runOne runs a suite and records the result. It prints the suite's output as it arrives if live is
// set, and otherwise at the end, so that the output of two suites is not mixed.
func (r *runner) runOne(ctx context.Context, s suite, live bool) (result, error) {
	before := currentTree()
	res := result{Suite: s.name, Started: time.Now().UTC()}
	log, err := createLog(before.dir(), res)
	if err != nil {
		return res, err
	}
	defer func() { _ = log.Close() }()
	res.Log = log.Name()
	missingFile, err := filepath.Abs(res.Log + ".missing")
	if err != nil {
		return res, err
	}
	defer func() { _ = os.Remove(missingFile) }()
	cmd := r.command(ctx, s)
	cmd.Env = append(cmd.Env, need.EnvMissing+"="+missingFile)

	r.printf("==> started %s; its log is %s\n", s.name, res.Log)
	var output strings.Builder
	if live {
		err = runGroup(cmd, io.MultiWriter(log, r.out))
	} else {
		err = runGroup(cmd, io.MultiWriter(log, &output))
	}
	if ctx.Err() != nil {
		return res, errInterrupted
	}
	res.Seconds = int(time.Since(res.Started).Seconds())
	if state := cmd.ProcessState; state != nil {
		res.CPUSeconds = int((state.UserTime() + state.SystemTime()).Seconds())
	}
	res.Failed = err != nil
	res.Missing, err = missing(s, missingFile)
	if err != nil {
		return res, err
	}
	after := currentTree()
	if after.commit != before.commit {
		after.doubt = "the commit changed during the run"
	}
	res.Uncounted = cmp.Or(before.doubt, after.doubt, r.filter(s))
	r.printf("%s==> %s\n", &output, res)
	return res, before.save(res)
}

// createLog creates a file with a new name, so that no run overwrites the log of another.
func createLog(dir string, res result) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	return os.CreateTemp(dir, res.Suite+res.Started.Format("-0102-150405-")+"*.log")
}

var selectsTests = regexp.MustCompile(`(^|\s)--?(test\.)?(run|skip|short|list)\b`)

// filter returns the setting that may keep part of the suite from running, or "" if there is none.
func (r *runner) filter(s suite) string {
	switch {
	case strings.TrimSpace(r.testFlags) != "":
		return "TESTFLAGS=" + r.testFlags
	case r.sdks != allSDKs && strings.Contains(s.command, "$SDKS"):
		return "SDKS=" + r.sdks
	case selectsTests.MatchString(os.Getenv("GOFLAGS")):
		return "GOFLAGS=" + os.Getenv("GOFLAGS")
	default:
		return ""
	}
}

func (r *runner) command(ctx context.Context, s suite) *exec.Cmd {
	flags := fmt.Sprintf("-p=%d -parallel=%d %s", packagesAtOnce(), cmp.Or(s.parallel, perCore(1)), r.testFlags)
	cmd := exec.CommandContext(ctx, "bash", "-ec", strings.ReplaceAll(s.command, "$FLAGS", flags))
	// Some suites and tests run make, which must not inherit the arguments of this run.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains([]string{"MAKEFLAGS", "MAKELEVEL", "SUITE", "OMIT"}, name)
	})
	cmd.Env = append(cmd.Env, "GO="+cmp.Or(os.Getenv("GO"), "go"), "SDKS="+r.sdks)
	if s.group == groupTorture {
		cmd.Env = append(cmd.Env, "QUEUEBOX_TEST_FULL_SIZE=1", need.EnvRequire+"="+cmp.Or(os.Getenv(need.EnvRequire), "all"))
	}
	return cmd
}

// runGroup runs cmd in a process group of its own, and leaves none of the group running. If the
// command's context ends, the group is interrupted as if by Ctrl-C, so that the scripts stop their
// database servers and remove their data.
func runGroup(cmd *exec.Cmd, output io.Writer) error {
	// The output is not a file, so Wait also waits for each descendant that still holds the pipe.
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.WaitDelay = stopTimeout
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	err := cmd.Start()
	if err == nil {
		err = cmd.Wait()
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if the group is empty
	}
	if err != nil {
		printf(output, "%v\n", err)
	}
	if errors.Is(err, exec.ErrWaitDelay) { // the command itself succeeded
		return nil
	}
	return err
}

// missing returns what the suite lacked: the components that its tests noted in the named file, and
// the variables that it wants.
func missing(s suite, name string) ([]string, error) {
	noted, err := os.ReadFile(name)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	components := strings.Fields(string(noted))
	for _, variable := range s.wants {
		if os.Getenv(variable) == "" {
			components = append(components, variable)
		}
	}
	slices.Sort(components)
	return slices.Compact(components), nil
}

var packageLine = regexp.MustCompile(`^(ok|FAIL)\s`)

// summarize repeats what a reader needs from the end of a long run.
func (r *runner) summarize(results []result, took time.Duration) {
	var packages, failures, rows strings.Builder
	for _, res := range results {
		printf(&rows, "%s\n", res)
		log, err := os.ReadFile(res.Log)
		if err != nil {
			printf(&failures, "%v\n", err)
		}
		lines := slices.Collect(strings.Lines(string(log)))
		for _, line := range lines {
			if packageLine.MatchString(line) {
				packages.WriteString(line)
			}
		}
		if res.Failed {
			printf(&failures, "==> FAILED: make test SUITE=%s\n%s", res.Suite, excerpt(lines))
		}
	}
	r.printf("==> Packages\n%s%s", &packages, &failures)
	r.printf("==> This run took %s minutes\n%s", minutes(int(took.Seconds())), &rows)
}

// excerpt returns the summary of failures that scripts/test prints, or else the end of the log.
func excerpt(lines []string) string {
	start := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, "Failures") })
	if start < 0 {
		start = max(0, len(lines)-30)
	}
	return strings.Join(lines[start:min(start+60, len(lines))], "")
}
