package queuebox

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/connectivity"
)

// WorkerState is a stage in the life of a [Worker].
type WorkerState string

// Worker states. A worker is running once the server has answered it for every queue, and
// disconnected while its claims fail with transient errors. It is stuck while all slots of one of
// its queues are held by handlers that still run a StopTimeout after their cancellation. Only a
// restart can end such handlers, so a liveness check should fail on WorkerStuck.
const (
	WorkerStarting     WorkerState = "starting"
	WorkerRunning      WorkerState = "running"
	WorkerDisconnected WorkerState = "disconnected"
	WorkerStuck        WorkerState = "stuck"
	WorkerStopping     WorkerState = "stopping"
	WorkerStopped      WorkerState = "stopped"
	WorkerFailed       WorkerState = "failed"
)

// WorkerStatus describes a worker for health checks.
type WorkerStatus struct {
	State WorkerState
	// Healthy reports that State is WorkerRunning. Use it for alerts and not for a liveness probe,
	// because it is also false during a server outage.
	Healthy bool
	// Err is why the worker is disconnected or stuck, or has failed.
	Err error
	// Running is the number of running handlers.
	Running int
}

// Status returns the worker's status. It is safe to call from any goroutine.
func (w *Worker) Status() WorkerStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := WorkerStatus{State: w.state, Err: w.failure}
	for _, r := range w.runs {
		r.mu.Lock()
		s.Running += r.slots.busy
		answered := r.answered
		err := r.connectionErr
		r.mu.Unlock()
		// Calls wait for a connection instead of failing, so ask the connection too.
		if err == nil && w.client.conn.GetState() == connectivity.TransientFailure {
			err = ErrUnavailable
		}

		stuck := r.stuck.Err()
		switch {
		case w.state != WorkerRunning, s.State == WorkerStuck:
		case stuck != nil:
			s.State = WorkerStuck
			s.Err = fmt.Errorf("queuebox: queue %q: %w", r.config.Queue, stuck)
		case err != nil:
			s.State = WorkerDisconnected
			s.Err = err
		case !answered && s.Err == nil:
			s.State = WorkerStarting
		}
	}

	s.Healthy = s.State == WorkerRunning
	return s
}

// setState changes the state, unless the worker has failed.
func (w *Worker) setState(state WorkerState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	validTransition := state != WorkerStopping || w.state == WorkerRunning
	if w.failure == nil && validTransition {
		w.state = state
	}
}

// fail records a permanent error, and calls OnFailure if it is the first.
func (w *Worker) fail(err error) {
	w.mu.Lock()
	first := w.failure == nil
	w.state = WorkerFailed
	w.failure = errors.Join(w.failure, err)
	w.mu.Unlock()

	if first && w.config.OnFailure != nil {
		w.config.OnFailure(err)
	}
}

// setConnection records the outcome of a request for messages: nil if the server answered.
func (r *run) setConnection(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.answered = r.answered || err == nil
	r.connectionErr = err
}

// connected reports whether the server answered the latest request for messages.
func (r *run) connected() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.answered && r.connectionErr == nil
}
