package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
	"github.com/queuebox/queuebox/bench/internal/procfs"
)

// costs holds cumulative CPU seconds and database counters at one point in time. It has no field for
// the load generator's CPU time, because that process may have exited before the reading. The load
// generator reports its own CPU time in [drive.Event] instead.
type costs struct {
	server, database, proxy float64
	// machine is the CPU time of all processes on the machine.
	machine float64
	count   host.Count
	// completed counts the completed messages in the database. Only the production workload sets
	// it.
	completed drive.Totals
}

const unread = -1

func (s *session) costs(ctx context.Context, i *instance) (costs, error) {
	read := func(pid int) float64 {
		used, err := procfs.CPU(pid)
		if err != nil {
			return unread
		}
		return used.Seconds()
	}
	c := costs{server: read(i.serverID()), database: read(s.postgres.ID()), machine: unread}
	if busy, err := procfs.Busy(); err == nil {
		c.machine = busy.Seconds()
	}
	for _, replica := range i.replicas {
		if used := read(replica.serverID()); used == unread || c.server == unread {
			c.server = unread
		} else {
			c.server += used
		}
	}
	if i.proxy != nil {
		c.proxy = read(i.proxy.ID())
	}
	var err error
	if c.count, err = s.counters.Read(ctx, i.database); err != nil {
		return c, err
	}
	c.completed, err = s.completed(ctx, i)
	return c, err
}

// between returns the difference between two readings of a counter. If either reading is
// unavailable, it returns the constant unread.
func between(before, after float64) float64 {
	if before == unread || after == unread {
		return unread
	}
	return after - before
}

// loadBefore returns the machine's current load average. If the load average is unavailable,
// loadBefore returns the constant unread.
func loadBefore() float64 {
	load, err := procfs.Load()
	if err != nil {
		return unread
	}
	return load
}

// window runs a load generator process and returns its result, along with the resources used between
// its [drive.EventBegin] and [drive.EventEnd] events. The result is nil if the process measured
// nothing, as with [drive.Fill].
func (s *session) window(ctx context.Context, command []string, spec drive.Spec, i *instance) (*report.Window, error) {
	load := loadBefore()
	prefix := filepath.Join(s.profiles, i.database)
	if s.profiles != "" {
		spec.CPUProfile = prefix + ".client.pprof"
	}
	var (
		before costs
		begun  float64
		result *report.Window

		finishProfile = func() error { return nil }
	)

	err := follow(ctx, command, spec, spec.Warmup+spec.Window+3*time.Minute, func(_ *host.Process, e drive.Event) (err error) {
		switch e.Event {
		case drive.EventBegin:
			begun = e.CPU
			if s.profiles != "" {
				if finishProfile, err = s.startProfile(ctx, i, prefix, spec.Window); err != nil {
					return err
				}
			}
			if before, err = s.costs(ctx, i); err != nil {
				return err
			}
		case drive.EventEnd:
			if e.Result == nil {
				return errors.New("the client ended its window without a result")
			}
			after, err := s.costs(ctx, i)
			if err = errors.Join(err, finishProfile()); err != nil {
				return err
			}

			result = &report.Window{
				LoadBefore:  load,
				MachineCPU:  between(before.machine, after.machine),
				Result:      *e.Result,
				ClientCPU:   e.CPU - begun,
				ServerCPU:   between(before.server, after.server),
				DatabaseCPU: between(before.database, after.database),
				Statements:  float64(after.count.Statements - before.count.Statements),
				WAL:         float64(after.count.WAL - before.count.WAL),
				ProxyCPU:    between(before.proxy, after.proxy),
			}
			if spec.Profile != nil {
				result.Messages = after.completed.Messages - before.completed.Messages
			}
		case drive.EventDrained:
			if result == nil {
				return errors.New("the client reported its totals before its window ended")
			}
			if err := s.verify(ctx, i, e.Totals); err != nil {
				return err
			}
			result.Verified = e.Totals
		}
		return nil
	})
	return result, err
}

// follow runs a load generator process and calls handle for each of its events. It stops the process
// if handle fails or the time limit passes.
func follow(ctx context.Context, command []string, spec drive.Spec, limit time.Duration, handle func(*host.Process, drive.Event) error) error {
	text, err := json.Marshal(spec)
	if err != nil {
		return fmt.Errorf("spec: %w", err)
	}

	reader, writer := io.Pipe()
	defer func() { _ = reader.Close() }()
	cmd := exec.Command(command[0], append(command[1:], string(text))...)
	cmd.Stdout = writer
	client, err := host.Start(spec.Load, cmd)
	if err != nil {
		return err
	}
	defer client.Stop(syscall.SIGTERM, 10*time.Second)
	go func() {
		<-client.Exited()
		_ = writer.Close()
	}()

	lines := make(chan drive.Event)
	go func() {
		defer close(lines)
		scanner := bufio.NewScanner(reader)
		for scanner.Scan() {
			var e drive.Event
			if json.Unmarshal(scanner.Bytes(), &e) == nil {
				lines <- e
			}
		}
	}()

	// Drain the channel after an early return, so that the scanner goroutine exits.
	defer func() {
		go func() {
			for range lines {
			}
		}()
	}()

	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timeout.C:
			return fmt.Errorf("%s timed out", spec.Load)
		case e, ok := <-lines:
			if !ok {
				<-client.Exited()
				return client.Err()
			}
			if err := handle(client, e); err != nil {
				return err
			}
		}
	}
}
