package drive

import (
	"encoding/json"
	"fmt"
	"io"
	"time"
)

// Values of Spec.Do.
const (
	// Fill enqueues Count messages and exits.
	Fill = "fill"
	// Cycle enqueues, claims and completes messages until the measurement window ends.
	Cycle = "cycle"
	// Steady runs a Profile at Rate and reports a sample after every Window, until it is stopped.
	Steady = "steady"
)

// Spec configures one load generator process.
type Spec struct {
	// Load names the load generator and its configuration.
	Load string `json:"load"`
	// Do is Fill, Cycle or Steady.
	Do string `json:"do"`
	// Database is the PostgreSQL URL. Server is the address of the queue server under test, if
	// there is one.
	Database string `json:"database,omitempty"`
	Server   string `json:"server,omitempty"`
	Queue    string `json:"queue"`
	// Payload is the payload size in bytes.
	Payload int `json:"payload"`
	// Keys is the number of distinct ordering keys. If it is 0, messages have no ordering key.
	Keys  int `json:"keys,omitempty"`
	Count int `json:"count,omitempty"`
	Rate  int `json:"rate,omitempty"`
	// Warmup is how long the load runs before measurement starts.
	Warmup time.Duration `json:"warmup"`
	Window time.Duration `json:"window"`
	// CPUProfile, if set, is the file for the load generator's CPU profile. The Node.js ones ignore it.
	CPUProfile string `json:"cpuProfile,omitempty"`
	// Profile, if set, selects the production workload. Server and Queue are then ignored, and Fill
	// enqueues delayed messages.
	Profile *Profile `json:"profile,omitempty"`
}

// Event types.
const (
	EventBegin = "begin"
	EventEnd   = "end"
	// EventDrained follows EventEnd in the production profile, once every message is completed.
	EventDrained = "drained"
	// EventSample is the only event of Steady.
	EventSample = "sample"
)

// Event is one line of a load generator's standard output.
type Event struct {
	Event string `json:"event"`
	// CPU is the process's cumulative CPU time in seconds.
	CPU    float64 `json:"cpu,omitempty"`
	Result *Result `json:"result,omitempty"`
	Totals Totals  `json:"totals,omitzero"`
	// The remaining fields belong to EventSample. Backlog counts the messages that are due to have
	// been enqueued but are not yet handled. Failed counts the enqueue calls that failed since the
	// previous sample, and Error is the error of one of them.
	Backlog int64  `json:"backlog,omitempty"`
	Failed  int64  `json:"failed,omitempty"`
	Error   string `json:"error,omitempty"`
}

// Result holds the throughput and latencies of one measurement window.
type Result struct {
	// Messages is the number of completed messages.
	Messages int64   `json:"messages"`
	Seconds  float64 `json:"seconds"`
	// Steps maps an operation name, such as [StepEnqueue], to its latency percentiles.
	Steps map[string]Percentiles `json:"steps,omitempty"`
}

// Percentiles summarizes Count latency samples. The latencies are in milliseconds.
type Percentiles struct {
	Count int     `json:"count"`
	P50   float64 `json:"p50"`
	P95   float64 `json:"p95"`
	P99   float64 `json:"p99"`
}

// Emit writes e as one line of JSON.
func Emit(w io.Writer, e Event) error {
	line, err := json.Marshal(e)
	if err != nil {
		return fmt.Errorf("event: %w", err)
	}
	if _, err := w.Write(append(line, '\n')); err != nil {
		return fmt.Errorf("event: %w", err)
	}
	return nil
}
