package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type demo struct {
	client  *queuebox.Client
	address string
	out     io.Writer
}

// result runs a worker with one handler until the target message is completed.
func result[T, R any](ctx context.Context, d demo, q *queuebox.Queue[T, R], target queuebox.Enqueued, handler queuebox.JobHandler[T, R]) (r R, err error) {
	w := queuebox.NewWorker(d.client, queuebox.WorkerConfig{Logger: slog.New(slog.DiscardHandler)})
	q.Handle(w, handler)
	err = during(ctx, w.Run, func(ctx context.Context) (err error) {
		r, err = q.Wait(ctx, target.Target())
		return err
	})
	return r, err
}

const floodSize, groupLimit = 500, 8

func (d demo) floods(ctx context.Context) error {
	fmt.Fprintf(d.out, "1. Fairness: acme enqueues %d messages, and then globex enqueues one.\n", floodSize)
	without, err := d.flood(ctx, "first-come", 0)
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   Without a group limit, globex gets delivery %d.\n", without)
	with, err := d.flood(ctx, "fair", groupLimit)
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   With max_in_flight_per_group = %d, globex gets delivery %d.\n", groupLimit, with)
	return nil
}

// flood returns the number of the delivery that reaches the second tenant.
func (d demo) flood(ctx context.Context, name string, limit int32) (int, error) {
	q := queuebox.NewQueue[string, int](d.client, name)
	if _, err := q.Declare(ctx, queuebox.QueueSettings{MaxInFlightPerGroup: &limit}); err != nil {
		return 0, err
	}
	item := queuebox.Item[string]{Data: "export", Options: []queuebox.EnqueueOption{queuebox.WithGroupKey("acme")}}
	if _, err := q.EnqueueBatch(ctx, slices.Repeat([]queuebox.Item[string]{item}, floodSize)); err != nil {
		return 0, err
	}
	late, err := q.Enqueue(ctx, "export", queuebox.WithGroupKey("globex"))
	if err != nil {
		return 0, err
	}
	deliveries := 0
	return result(ctx, d, q, late, func(context.Context, *queuebox.Job[string]) (int, error) {
		deliveries++
		return deliveries, nil
	})
}

func (d demo) fanIn(ctx context.Context) error {
	fmt.Fprintln(d.out, "\n2. Fan-in: a callback waits for the images of an album, one of which is corrupt.")
	q := queuebox.NewQueue[string, queuebox.GroupOutcome](d.client, "thumbnails")
	for _, image := range []string{"a.jpg", "b.jpg", "corrupt.jpg", "c.jpg"} {
		if _, err := q.Enqueue(ctx, image, queuebox.WithGroupKey("album-7"), queuebox.WithMaxAttempts(1)); err != nil {
			return err
		}
	}
	callback, err := q.Enqueue(ctx, "notify", queuebox.WithAfterGroup("album-7"))
	if err != nil {
		return err
	}
	outcome, err := result(ctx, d, q, callback, func(_ context.Context, job *queuebox.Job[string]) (queuebox.GroupOutcome, error) {
		if job.Data == "corrupt.jpg" {
			return queuebox.GroupOutcome{}, errors.New("not an image")
		}
		return job.GroupOutcome, nil
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   The callback ran after %d completed and %d dead.\n", outcome.Completed, outcome.Dead)
	return nil
}

const pages, fatalPage = 10, 6

func imports(c *queuebox.Client) *queuebox.Queue[int, int] {
	return queuebox.NewQueue[int, int](c, "imports")
}

// importPages returns a handler that saves a checkpoint after each page. Its result is the page at
// which the attempt began.
func importPages(importPage func(ctx context.Context, page int)) queuebox.JobHandler[int, int] {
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
	w := queuebox.NewWorker(client, queuebox.WorkerConfig{ReleaseOnClose: true, StopTimeout: time.Second})
	imports(client).Handle(w, importPages(func(ctx context.Context, page int) {
		if page == fatalPage {
			fmt.Println("kill me")
			<-ctx.Done()
		}
	}))
	return w.Run(ctx)
}

func (d demo) resume(ctx context.Context) error {
	fmt.Fprintf(d.out, "\n3. Checkpoints: a worker process is killed while it imports %d pages.\n", pages)
	q := imports(d.client)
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
	first, err := result(ctx, d, q, job, importPages(func(context.Context, int) {}))
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   Another worker resumed at page %d and finished the import.\n", first)
	return nil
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
