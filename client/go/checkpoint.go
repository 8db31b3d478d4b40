package queuebox

import (
	"context"
	"errors"
	"fmt"

	"github.com/queuebox/queuebox/client/go/internal/errtext"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	maxCheckpointBytes = 16 << 10
	maxProgressBytes   = 256
)

// SaveCheckpoint stores value, from which a later attempt can resume. See [Handle.SaveCheckpoint].
func (j *Job[T]) SaveCheckpoint(ctx context.Context, value any, progress string) error {
	return j.Handle.SaveCheckpoint(ctx, value, progress)
}

// ClearCheckpoint deletes the checkpoint, so that the next attempt starts from the beginning.
func (j *Job[T]) ClearCheckpoint(ctx context.Context) error { return j.Handle.ClearCheckpoint(ctx) }

// ReportProgress stores a text for operators and producers. See [Handle.ReportProgress].
func (j *Job[T]) ReportProgress(ctx context.Context, text string) error {
	return j.Handle.ReportProgress(ctx, text)
}

// LoadCheckpoint decodes the latest checkpoint into the value that v points to. If there is none,
// as on a first attempt, it returns false and leaves the value unchanged.
func (j *Job[T]) LoadCheckpoint(v any) (bool, error) { return j.Handle.LoadCheckpoint(v) }

// LoadCheckpoint decodes the latest checkpoint of this or an earlier attempt into the value that v
// points to, and reports whether there is one.
func (h *Handle) LoadCheckpoint(v any) (bool, error) {
	h.renewer.mu.Lock()
	data := h.checkpoint
	h.renewer.mu.Unlock()
	if data == nil {
		data = h.Message().Checkpoint
	}
	if len(data) == 0 {
		return false, nil
	}

	if err := (JSONCodec{}).Unmarshal(data, v); err != nil {
		return false, fmt.Errorf("queuebox: decode the checkpoint of message %s: %w", h.message.ID, err)
	}
	return true, nil
}

// SaveCheckpoint encodes value as JSON, at most 16 KiB, and returns once the server has stored it.
// Later attempts read it with [Handle.LoadCheckpoint]. Unless progress is empty, it is stored too,
// as by [Handle.ReportProgress].
//
// SaveCheckpoint retries transient failures while the claim is held. If the claim is lost, it
// stores nothing, cancels the handler's context and returns an error that matches ErrClaimLost. It
// still works after the handler's context was cancelled with [ErrStopped] or [ErrCancelled].
func (h *Handle) SaveCheckpoint(ctx context.Context, value any, progress string) error {
	const op = "save checkpoint"
	data, err := JSONCodec{}.Marshal(value)
	if err != nil {
		return invalid("checkpoint", "cannot be encoded: %v", err).err(op)
	}
	if len(data) > maxCheckpointBytes {
		return invalid("checkpoint", "has %d bytes; the limit is %d", len(data), maxCheckpointBytes).err(op)
	}

	req := &queueboxv1.RenewRequest{Checkpoint: data}
	if progress != "" {
		req.Progress = new(errtext.Clean(progress, maxProgressBytes))
	}
	return h.save(ctx, op, req)
}

// ClearCheckpoint deletes the checkpoint. See [Handle.SaveCheckpoint] for errors.
func (h *Handle) ClearCheckpoint(ctx context.Context) error {
	return h.save(ctx, "clear checkpoint", &queueboxv1.RenewRequest{Checkpoint: []byte{}})
}

// ReportProgress stores a text that [Queue.State] and the console show. It is truncated to 256
// bytes, and an empty text clears it. See [Handle.SaveCheckpoint] for errors.
func (h *Handle) ReportProgress(ctx context.Context, text string) error {
	return h.save(ctx, "report progress", &queueboxv1.RenewRequest{Progress: new(errtext.Clean(text, maxProgressBytes))})
}

// save sends req until it succeeds or the claim ends. The regular renewals continue meanwhile.
func (h *Handle) save(ctx context.Context, op string, req *queueboxv1.RenewRequest) error {
	if cause := context.Cause(ctx); errors.Is(cause, ErrStopped) || errors.Is(cause, ErrCancelled) {
		ctx = context.WithoutCancel(ctx) // the claim is still held, and this is the last chance to save
	}

	h.saveMu.Lock()
	defer h.saveMu.Unlock()
	h.sequence++
	req.Queue = h.message.Queue
	req.MessageId = h.message.ID
	req.ClaimToken = *h.token
	req.CheckpointSequence = h.sequence

	r := h.renewer
	r.mu.Lock()
	pause := leaseBackoff(h.lease)
	r.mu.Unlock()
	var rejected rejections
	for {
		r.mu.Lock()
		err := h.checkHeld(op)
		r.mu.Unlock()
		if err != nil {
			return err
		}
		if err := r.client.checkActive(ctx); err != nil {
			return err
		}

		limited, cancel := context.WithTimeout(ctx, leaseCallTimeout)
		resp, err := r.client.worker.Renew(limited, req)
		cancel()
		if err == nil {
			h.saved(req, resp)
			return nil
		}

		switch e := fromRPC(op, err); {
		case e.endsClaim():
			r.mu.Lock()
			if h.state == held {
				r.lose(h, e)
			}
			r.mu.Unlock()
		case e.transient() || e.busy() || (credentialRejected(e) && rejected.retry()):
			_ = r.client.sleep(ctx, pause.next(e.RetryDelay)) // the next iteration reports why it ended early
		default:
			return e
		}
	}
}

// saved records a successful save.
func (h *Handle) saved(req *queueboxv1.RenewRequest, resp *queueboxv1.RenewResponse) {
	r := h.renewer
	r.mu.Lock()
	defer r.mu.Unlock()
	if req.Checkpoint != nil {
		h.checkpoint = req.GetCheckpoint()
	}
	if h.state == held && resp.GetCancelRequested() {
		h.requestCancel()
	}

	if r.heartbeat.expireOnClose {
		// ExpireOnClose ends only the leases that were last renewed on the stream (T3).
		h.renewAt = now()
		r.signal()
	}
}
