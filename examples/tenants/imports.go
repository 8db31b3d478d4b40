package main

import (
	"context"
	"errors"
	"fmt"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// This application imports files, one message per row. The tenant is the group and the import is the
// batch, so a tenant's imports use one share but succeed or fail separately.

const rowsPerImport = 20

type importRow struct {
	File   string
	Number int
}

// importer enqueues and processes imports.
type importer struct {
	rows    *queuebox.Queue[importRow]
	publish *queuebox.ResultQueue[string, int64]
}

func newImporter(ctx context.Context, client *queuebox.Client) (importer, error) {
	rows := queuebox.NewQueue[importRow](client, "imports")
	_, err := rows.Declare(ctx, queuebox.QueueSettings{MaxInFlightPerGroup: new(int32(2))})
	return importer{rows: rows, publish: queuebox.NewResultTask[string, int64](rows, "publish")}, err
}

// start enqueues the rows of a file, and a callback that publishes them if all succeed.
func (im importer) start(ctx context.Context, tenant, file string) (queuebox.StartedBatch, error) {
	members := make([]queuebox.Member, rowsPerImport)
	for i := range members {
		members[i] = im.rows.Member(importRow{File: file, Number: i + 1}, queuebox.WithGroupKey(tenant))
	}
	return im.publish.StartBatch(ctx, members, file, queuebox.WithGroupKey(tenant), queuebox.WithRequireSuccess())
}

// handle registers the handlers. The fifth row of the file slow reports to stalled, and then runs
// until it is cancelled.
func (im importer) handle(w *queuebox.Worker, slow string, stalled chan<- struct{}) {
	im.rows.Handle(w, func(ctx context.Context, job *queuebox.Job[importRow]) error {
		if job.Data != (importRow{File: slow, Number: 5}) {
			return nil
		}
		select {
		case stalled <- struct{}{}:
		case <-ctx.Done():
		}
		<-ctx.Done()
		return ctx.Err()
	})
	im.publish.Handle(w, func(_ context.Context, job *queuebox.Job[string]) (int64, error) {
		return job.BatchOutcome.Completed, nil
	})
}

func (d demo) imports(ctx context.Context) error {
	fmt.Fprintln(d.out, "1. Imports: acme starts two and globex one. Then acme aborts the import of its contacts.")
	im, err := newImporter(ctx, d.client)
	if err != nil {
		return err
	}

	const aborted = "acme/contacts"
	files := []struct{ tenant, name string }{{"acme", aborted}, {"acme", "acme/prices"}, {"globex", "globex/orders"}}
	batches := map[string]queuebox.StartedBatch{}
	for _, file := range files {
		if batches[file.name], err = im.start(ctx, file.tenant, file.name); err != nil {
			return err
		}
	}

	w := d.newWorker(4)
	stalled := make(chan struct{})
	im.handle(w, aborted, stalled)

	return during(ctx, w.Run, func(ctx context.Context) error {
		select {
		case <-stalled:
		case <-ctx.Done():
			return ctx.Err()
		}

		if _, err := im.publish.CancelBatch(ctx, batches[aborted].Key); err != nil {
			return err
		}
		for _, file := range files {
			if err := d.reportImport(ctx, im, file.name, batches[file.name]); err != nil {
				return err
			}
		}
		return nil
	})
}

// reportImport waits for the callback of an import, and prints its outcome.
func (d demo) reportImport(ctx context.Context, im importer, file string, batch queuebox.StartedBatch) error {
	rows, err := im.publish.Wait(ctx, batch.Callback.Target())
	if failed, ok := errors.AsType[*queuebox.NotCompletedError](err); ok {
		fmt.Fprintf(d.out, "   %s was not published: its callback is %s.\n", file, failed.State)
		return nil
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "   %s was published with %d rows.\n", file, rows)
	return nil
}
