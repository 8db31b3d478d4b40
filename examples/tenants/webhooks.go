package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// This application sends webhooks. The customer is the ordering key and the tenant is the group, so
// each customer's events stay in order while the tenants take turns.

const eventsPerCustomer = 3

type event struct {
	Tenant, Customer string
	Number           int
}

// eventsOf returns the events of a tenant's customers.
func eventsOf(tenant string, customers int) []queuebox.Item[event] {
	items := make([]queuebox.Item[event], 0, customers*eventsPerCustomer)
	for i := range customers {
		// An ordering key belongs to the queue, so it must include the tenant.
		customer := fmt.Sprintf("%s/%d", tenant, i)
		keys := []queuebox.EnqueueOption{queuebox.WithOrderingKey(customer), queuebox.WithGroupKey(tenant)}
		for n := range eventsPerCustomer {
			items = append(items, queuebox.Item[event]{Data: event{Tenant: tenant, Customer: customer, Number: n + 1}, Options: keys})
		}
	}
	return items
}

func (d demo) webhooks(ctx context.Context) error {
	fmt.Fprintln(d.out, "\n2. Webhooks: acme enqueues events for 50 customers, and then globex for one.")
	q := queuebox.NewQueue[event](d.client, "webhooks")
	if _, err := q.Declare(ctx, queuebox.QueueSettings{MaxInFlightPerGroup: new(int32(2))}); err != nil {
		return err
	}
	items := slices.Concat(eventsOf("acme", 50), eventsOf("globex", 1))
	if _, err := q.EnqueueBatch(ctx, items); err != nil {
		return err
	}
	endpoint := make(chan event, len(items))
	w := d.newWorker(1)
	q.Handle(w, func(_ context.Context, job *queuebox.Job[event]) error {
		if job.Data.Customer == "acme/7" && job.Data.Number == 1 && job.Attempt == 1 {
			return queuebox.RetryAfter(errors.New("503 Service Unavailable"), 0)
		}
		endpoint <- job.Data
		return nil
	})
	return during(ctx, w.Run, func(ctx context.Context) error { return d.receive(ctx, endpoint, len(items)) })
}

// receive plays the customers, who check the order of their events.
func (d demo) receive(ctx context.Context, endpoint <-chan event, total int) error {
	last := map[string]int{}
	for delivery := 1; delivery <= total; delivery++ {
		var e event
		select {
		case e = <-endpoint:
		case <-ctx.Done():
			return ctx.Err()
		}
		if e.Number != last[e.Customer]+1 {
			return fmt.Errorf("customer %s received event %d after event %d", e.Customer, e.Number, last[e.Customer])
		}
		last[e.Customer] = e.Number
		if e.Tenant == "globex" && e.Number == 1 {
			fmt.Fprintf(d.out, "   The first webhook of globex was delivery %d of %d.\n", delivery, total)
		}
	}
	fmt.Fprintf(d.out, "   All %d customers received their events in order, although one had to be retried.\n", len(last))
	return nil
}
