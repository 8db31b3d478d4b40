// Package stuck detects that all concurrency slots of a queue are held by handlers that ignore
// their cancellation.
package stuck

import (
	"context"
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

// Watch watches the handler that has ctx. The caller must call returned when the handler returns.
func (d *Detector) Watch(ctx context.Context, messageID string) (returned func()) {
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		timer := time.NewTimer(d.grace)
		defer timer.Stop()
		select {
		case <-done:
			return
		case <-timer.C:
		}
		if err := d.add(messageID); err != nil {
			d.logger.ErrorContext(ctx, "worker is stuck; restart it, and make its handlers return when their context is done", "error", err)
		}
		<-done
		d.remove(messageID)
	})
	return func() {
		stop()
		close(done)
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
