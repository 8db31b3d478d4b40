// Package stuck detects that all concurrency slots of a queue are held by handlers that ignore
// their cancellation.
package stuck

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

// Detector watches the handlers of one queue. It is safe for concurrent use.
type Detector struct {
	slots  int
	grace  time.Duration
	logger *slog.Logger

	mu  sync.Mutex
	ids []string // the messages of the stuck handlers
}

// NewDetector returns a detector for which a handler is stuck if it still runs grace after its
// cancellation. The detector logs an error whenever the last of the slots becomes stuck.
func NewDetector(slots int, grace time.Duration, logger *slog.Logger) *Detector {
	return &Detector{slots: slots, grace: grace, logger: logger}
}

// Watch follows one handler. It has no timer until the handler is cancelled, because most never are.
type Watch struct {
	detector  *Detector
	messageID string

	mu              sync.Mutex
	timer           *time.Timer
	stuck, returned bool
}

// Watch returns the watch for a message's handler. The caller must call its Returned method.
func (d *Detector) Watch(messageID string) *Watch {
	return &Watch{detector: d, messageID: messageID}
}

// Cancelled records that the handler's context was cancelled. Only the first call has an effect.
func (w *Watch) Cancelled() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil && !w.returned {
		w.timer = time.AfterFunc(w.detector.grace, w.expire)
	}
}

// Returned records that the handler has returned, or will never start. It is idempotent.
func (w *Watch) Returned() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.returned = true
	if w.timer != nil {
		w.timer.Stop()
	}
	if w.stuck {
		w.stuck = false
		w.detector.remove(w.messageID)
	}
}

func (w *Watch) expire() {
	var err error
	w.mu.Lock()
	if !w.returned {
		w.stuck = true
		err = w.detector.add(w.messageID)
	}
	w.mu.Unlock()
	if err != nil {
		w.detector.logger.Error("worker is stuck; restart it, and make its handlers return when their context is done", "error", err)
	}
}

// Err returns an error that names the messages if all slots are stuck, and otherwise nil.
func (d *Detector) Err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err()
}

func (d *Detector) err() error {
	if len(d.ids) < d.slots {
		return nil
	}
	return fmt.Errorf("every handler still runs %v after its cancellation; the messages are %s", d.grace, strings.Join(d.ids, ", "))
}

func (d *Detector) add(id string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ids = append(d.ids, id)
	return d.err()
}

func (d *Detector) remove(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i := slices.Index(d.ids, id)
	d.ids = slices.Delete(d.ids, i, i+1)
}
