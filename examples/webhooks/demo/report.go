package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// report collects the number of messages that each worker completed and the results of the demo's
// checks.
type report struct {
	checks   int
	failed   []string
	workers  []string
	byWorker map[string]int
	counts   map[string]int // completions by all workers, per "<event> <repository>" string
}

// check records a failure message unless ok is true.
func (r *report) check(ok bool, format string, args ...any) {
	r.checks++
	if !ok {
		r.failed = append(r.failed, fmt.Sprintf(format, args...))
	}
}

// count adds one worker's completion counts to the report and returns the number of messages that
// the worker completed.
func (r *report) count(worker string, counts map[string]int) int {
	if r.counts == nil {
		r.counts = map[string]int{}
		r.byWorker = map[string]int{}
	}
	sum := 0
	for key, n := range counts {
		r.counts[key] += n
		sum += n
	}
	r.workers = append(r.workers, worker)
	r.byWorker[worker] = sum
	return sum
}

// printMessages prints each message's final state and checks it against the expected outcome.
func (d *demo) printMessages(ctx context.Context) error {
	byID := map[string]webhook.Delivery{}
	for _, delivery := range d.deliveries {
		byID[delivery.ID] = delivery
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "DELIVERY\tEVENT\tREPOSITORY\tOUTCOME\tATTEMPTS\tWORKER\tLAST ERROR")

	states := map[string]int{}
	wanted := map[string]int{}
	for _, name := range []string{queue, pausedQueue} {
		all, err := d.messages(ctx, name)
		if err != nil {
			return err
		}
		for _, m := range all {
			delivery := byID[m.GetIdempotencyKey()]
			event, err := webhook.Parse(delivery.Event, delivery.ContentType, delivery.Body)
			repository := event.Repository
			if err != nil {
				repository = "?"
			}
			outcome, lastError := outcomeOf(m)
			fmt.Fprintf(table, "%.8s\t%s\t%s\t%s\t%d\t%s\t%s\n",
				delivery.ID, delivery.Event, cell(repository), outcome, m.GetAttempt(), cell(m.GetWorkerId()), cell(lastError))
			states[outcome]++

			wantOutcome, wantAttempts, wantCode := expected(delivery)
			if name == pausedQueue {
				wantOutcome = "completed"
				wantAttempts = 2
				wantCode = ""
				d.report.check(m.GetWorkerId() == "worker-B", "%s: want completion by worker-B, got %s", delivery.ID, m.GetWorkerId())
			} else if wantOutcome == "completed" {
				wanted[event.Name+" "+event.Repository]++
			}
			d.report.check(outcome == wantOutcome && m.GetAttempt() == wantAttempts && m.GetReasonCode() == wantCode,
				"%s: want %s %q after %d attempts, got %s %q after %d", delivery.ID, wantOutcome, wantCode, wantAttempts,
				outcome, m.GetReasonCode(), m.GetAttempt())
			d.report.check(delivery.Event == m.GetAttributes()[webhook.AttributeEvent] && m.GetPayloadBytes() == int64(len(delivery.Body)),
				"%s: attributes or payload size changed", delivery.ID)
		}

		want := len(d.deliveries)
		if name == pausedQueue {
			want = 2
		}
		d.report.check(len(all) == want, "%s: want %d messages, got %d", name, want, len(all))
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("print the table: %w", err)
	}

	d.title("Completed deliveries by repository and event")
	d.printCounts(wanted)
	d.printTotals(states)
	return nil
}

// cell fits text into one table cell. It keeps only the first line, because an error may continue
// with a stack trace, and replaces tabs, which would start a new column.
func cell(text string) string {
	const width = 60
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	runes := []rune(strings.Join(strings.Fields(line), " "))
	if len(runes) > width {
		return string(runes[:width-1]) + "…"
	}
	return string(runes)
}

// outcomeOf formats a message's state and last error.
func outcomeOf(m *queueboxv1.Message) (outcome, lastError string) {
	switch m.GetState() {
	case queueboxv1.MessageState_MESSAGE_STATE_DEAD:
		reason := strings.ToLower(strings.TrimPrefix(m.GetDeadReason().String(), "DEAD_REASON_"))
		return "dead: " + strings.ReplaceAll(reason, "_", " "), m.GetLastError()
	default:
		return strings.ToLower(strings.TrimPrefix(m.GetState().String(), "MESSAGE_STATE_")), m.GetLastError()
	}
}

// printCounts prints the number of completed webhooks for each repository and event type, and
// checks the numbers against wanted.
func (d *demo) printCounts(wanted map[string]int) {
	events := map[string][]string{}
	for key, n := range d.report.counts {
		event, repository, _ := strings.Cut(key, " ")
		events[repository] = append(events[repository], fmt.Sprintf("%s %d", event, n))
	}
	d.report.check(maps.Equal(wanted, d.report.counts), "worker counts: want %v, got %v", wanted, d.report.counts)
	for _, repository := range slices.Sorted(maps.Keys(events)) {
		slices.Sort(events[repository])
		fmt.Fprintf(os.Stdout, "%s: %s\n", repository, strings.Join(events[repository], ", "))
	}
}

// printTotals prints totals by outcome and worker, and the number of duplicate side effects.
func (d *demo) printTotals(states map[string]int) {
	d.title("Totals")
	outcomes := slices.Sorted(maps.Keys(states))
	sum := 0
	for i, outcome := range outcomes {
		sum += states[outcome]
		outcomes[i] = fmt.Sprintf("%d %s", states[outcome], outcome)
	}
	fmt.Fprintf(os.Stdout, "%d messages: %s\n", sum, strings.Join(outcomes, ", "))
	for _, worker := range d.report.workers {
		n := d.report.byWorker[worker]
		fmt.Fprintf(os.Stdout, "%s completed %d\n", worker, n)
		d.report.check(n > 0, "%s completed no messages", worker)
	}
	duplicates := d.downstream.duplicates(queue)
	twice := d.downstream.duplicates(pausedQueue)
	fmt.Fprintf(os.Stdout, "%s: %d deliveries reached the downstream service twice\n", queue, duplicates)
	fmt.Fprintf(os.Stdout, "%s: %d deliveries reached it twice, because the paused workers had already called it.\n"+
		"Delivery is at least once, so deduplicate side effects by queue and delivery ID.\n", pausedQueue, twice)
	d.report.check(duplicates == 0 && twice == 2, "duplicates: want 0 in %s, got %d; want 2 in %s, got %d", queue, duplicates, pausedQueue, twice)
}

// finish returns an error that lists the failed checks. If none failed, it prints the number of
// checks and returns nil.
func (r *report) finish(d *demo) error {
	if len(r.failed) > 0 {
		return errors.New("checks failed:\n  " + strings.Join(r.failed, "\n  "))
	}
	d.title("All %d checks passed", r.checks)
	return nil
}
