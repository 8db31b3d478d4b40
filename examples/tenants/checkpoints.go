package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

const pages, fatalPage = 10, 6

func scans(c *queuebox.Client) *queuebox.ResultQueue[int, int] {
	return queuebox.NewResultQueue[int, int](c, "scans")
}

// importPages returns a handler that saves a checkpoint after each page. Its result is the page at
// which the attempt began.
func importPages(importPage func(ctx context.Context, page int)) queuebox.ResultHandler[int, int] {
	return func(ctx context.Context, job *queuebox.Job[int]) (int, error) {
		first := 1
		if _, err := job.LoadCheckpoint(&first); err != nil {
			return 0, err
		}
		for page := first; page <= job.Data; page++ {
			importPage(ctx, page)
			if err := job.SaveCheckpoint(ctx, page+1, fmt.Sprintf("%d of %d pages", page, job.Data)); err != nil {
				return 0, err
			}
		}
		return first, nil
	}
}

// runDoomedWorker works until fatalPage, where it tells its parent and waits to be killed.
func runDoomedWorker(ctx context.Context, address string) error {
	client, err := queuebox.Dial(address, queuebox.WithLogger(errorLogger()))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	w := queuebox.NewWorker(client, queuebox.WorkerConfig{ExpireOnClose: true, StopTimeout: time.Second})
	scans(client).Handle(w, importPages(func(ctx context.Context, page int) {
		if page == fatalPage {
			fmt.Println("kill me")
			<-ctx.Done()
		}
	}))
	return w.Run(ctx)
}

func (d demo) resume(ctx context.Context) error {
	fmt.Fprintf(d.out, "\n4. Checkpoints: a worker process is killed while it imports %d pages.\n", pages)
	q := scans(d.client)
	job, err := q.Enqueue(ctx, pages)
	if err != nil {
		return err
	}
	if err := d.killWorker(ctx); err != nil {
		return err
	}
	state, err := q.State(ctx, job.Target())
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   It died with the progress %q.\n", state.Progress)
	w := d.newWorker(1)
	q.Handle(w, importPages(func(context.Context, int) {}))
	return during(ctx, w.Run, func(ctx context.Context) error {
		first, err := q.Wait(ctx, job.Target())
		if err != nil {
			return err
		}
		fmt.Fprintf(d.out, "   Another worker resumed at page %d and finished the import.\n", first)
		return nil
	})
}

// killWorker starts this program again as a worker, and kills it in the middle of a job.
func (d demo) killWorker(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	child := exec.CommandContext(ctx, self) //nolint:gosec // runs this program
	child.Env = append(os.Environ(), workerVariable+"="+d.address)
	child.Stderr = os.Stderr
	stdout, err := child.StdoutPipe()
	if err != nil {
		return err
	}
	if err := child.Start(); err != nil {
		return err
	}
	_, err = bufio.NewReader(stdout).ReadString('\n')
	err = errors.Join(err, child.Process.Kill())
	_ = child.Wait() // reports the kill
	return err
}
