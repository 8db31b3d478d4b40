package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// This application prepares a video. The batch starts with one member, whose follow-ups join it, so
// the callback waits for work that did not exist when it was enqueued.

func (d demo) pipeline(ctx context.Context) error {
	fmt.Fprintln(d.out, "\n3. Pipeline: an upload fans out to the queues encodings and thumbnails, and joins in releases.")
	uploads := queuebox.NewQueue[string](d.client, "uploads")
	encodings := queuebox.NewQueue[string](d.client, "encodings")
	thumbnails := queuebox.NewQueue[string](d.client, "thumbnails")
	releases := queuebox.NewResultQueue[string, string](d.client, "releases")

	const video = "launch.mov"
	batch, err := releases.StartBatch(ctx, []queuebox.Member{uploads.Member(video)}, video, queuebox.WithRequireSuccess())
	if err != nil {
		return err
	}

	w := d.newWorker(2)
	uploads.Handle(w, func(_ context.Context, job *queuebox.Job[string]) error {
		return errors.Join(
			encodings.FollowUp(job.Handle, job.Data+" 480p"),
			encodings.FollowUp(job.Handle, job.Data+" 720p"),
			encodings.FollowUp(job.Handle, job.Data+" 1080p"),
			thumbnails.FollowUp(job.Handle, job.Data+" small"),
			thumbnails.FollowUp(job.Handle, job.Data+" large"),
		)
	})
	var encoded, drawn atomic.Int64
	encodings.Handle(w, counting(&encoded))
	thumbnails.Handle(w, counting(&drawn))
	releases.Handle(w, func(_ context.Context, job *queuebox.Job[string]) (string, error) {
		return fmt.Sprintf("%s was released after %d steps: the upload, %d encodings and %d thumbnails.",
			job.Data, job.BatchOutcome.Completed, encoded.Load(), drawn.Load()), nil
	})

	return during(ctx, w.Run, func(ctx context.Context) error {
		summary, err := releases.Wait(ctx, batch.Callback.Target())
		if err != nil {
			return err
		}
		fmt.Fprintln(d.out, "  ", summary)
		return nil
	})
}

// counting returns a handler that counts its jobs instead of doing real work.
func counting(jobs *atomic.Int64) queuebox.JobHandler[string] {
	return func(context.Context, *queuebox.Job[string]) error {
		jobs.Add(1)
		return nil
	}
}
