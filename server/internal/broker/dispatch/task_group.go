package dispatch

import (
	"context"
	"sync"
)

// taskGroup counts running tasks. Unlike sync.WaitGroup, it allows the count to rise from zero
// while another goroutine is calling wait. That happens when a worker disconnects during
// shutdown and Dispatcher.Unclaim starts a task to return the undelivered messages to the queue.
type taskGroup struct {
	mu   sync.Mutex
	n    int
	idle chan struct{} // closed when n returns to 0
}

func (g *taskGroup) begin() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.n == 0 {
		g.idle = make(chan struct{})
	}
	g.n++
}

func (g *taskGroup) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.n--
	if g.n == 0 {
		close(g.idle)
	}
}

// wait blocks until no task is running or ctx is done.
func (g *taskGroup) wait(ctx context.Context) {
	g.mu.Lock()
	n := g.n
	idle := g.idle
	g.mu.Unlock()
	if n == 0 {
		return
	}
	select {
	case <-idle:
	case <-ctx.Done():
	}
}
