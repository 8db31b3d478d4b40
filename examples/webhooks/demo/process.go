package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// process is a child process with captured output.
type process struct {
	name string
	cmd  *exec.Cmd
	// mu guards the lines and change fields. The lines field holds the combined standard output and
	// standard error.
	mu     sync.Mutex
	lines  []string
	change chan struct{} // closed and replaced whenever a line is added, to wake await
	exited chan struct{}
	err    error // result of Wait; valid after exited is closed
}

// start launches a program and calls show for each line of its output.
func start(name, dir string, show func(line string), path string, args ...string) (*process, error) {
	cmd := exec.Command(path, args...) //nolint:noctx,gosec // runs only the demo's own programs; process.stop ends them, so no context is needed
	cmd.Dir = dir
	// Keep the user's QUEUEBOX_ variables from reconfiguring the demo server.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "QUEUEBOX_") })
	// Use a new process group so that Ctrl-C reaches only the demo, which then stops its children.
	cmd.SysProcAttr = newProcessGroup()
	p := &process{name: name, cmd: cmd, change: make(chan struct{}), exited: make(chan struct{})}
	read, write, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("pipe for %s: %w", name, err)
	}
	cmd.Stdout = write
	cmd.Stderr = write
	if err := cmd.Start(); err != nil {
		_ = read.Close()
		_ = write.Close()
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	_ = write.Close()
	go p.follow(read, show)
	return p, nil
}

// follow collects output until EOF, then waits for the process to exit.
func (p *process) follow(output io.ReadCloser, show func(line string)) {
	scanner := bufio.NewScanner(output)
	scanner.Buffer(nil, 1<<20)
	for scanner.Scan() {
		line := scanner.Text()
		p.mu.Lock()
		p.lines = append(p.lines, line)
		close(p.change)
		p.change = make(chan struct{})
		p.mu.Unlock()
		show(line)
	}
	_ = output.Close()
	p.err = p.cmd.Wait()
	close(p.exited)
}

// output returns the output captured so far.
func (p *process) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.lines, "\n")
}

// await returns the first output line that starts with prefix, waiting for one if necessary.
func (p *process) await(ctx context.Context, prefix string) (string, error) {
	for {
		p.mu.Lock()
		change := p.change
		for _, line := range p.lines {
			if strings.HasPrefix(line, prefix) {
				p.mu.Unlock()
				return line, nil
			}
		}
		p.mu.Unlock()
		select {
		case <-change:
		case <-p.exited:
			select {
			case <-change:
				continue // The process printed more lines before it exited.
			default:
			}
			return "", fmt.Errorf("%s exited (%v) without printing %q:\n%s", p.name, p.err, prefix, p.output()) //nolint:errorlint // p.err may be nil
		case <-ctx.Done():
			return "", fmt.Errorf("%s did not print %q: %w\n%s", p.name, prefix, ctx.Err(), p.output())
		}
	}
}

// wait waits for the process to exit, and returns an error unless its exit status is 0.
func (p *process) wait(ctx context.Context) error {
	select {
	case <-p.exited:
		if p.err != nil {
			return fmt.Errorf("%s: %w\n%s", p.name, p.err, p.output())
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s did not exit: %w\n%s", p.name, ctx.Err(), p.output())
	}
}

// stop sends SIGTERM and kills the process if it is still running after grace.
func (p *process) stop(grace time.Duration) error {
	_ = resume(p.cmd.Process) // a paused process cannot handle SIGTERM
	_ = terminate(p.cmd.Process)
	timer := time.NewTimer(grace)
	defer timer.Stop()
	select {
	case <-p.exited:
	case <-timer.C:
		_ = p.cmd.Process.Kill()
		<-p.exited
		return fmt.Errorf("%s had to be killed after %v\n%s", p.name, grace, p.output())
	}
	if p.err != nil {
		return fmt.Errorf("%s: %w\n%s", p.name, p.err, p.output())
	}
	return nil
}

// run executes a program and returns its combined output.
func run(ctx context.Context, dir, path string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, path, args...) //nolint:gosec // runs the demo's own programs
	cmd.Dir = dir
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s", path, strings.Join(args, " "), err, out.String())
	}
	return strings.TrimSpace(out.String()), nil
}
