// Package faketx marks the contexts of package queueboxtest. Under such a context, a transaction
// runs the application's statements and none of QueueBox's.
package faketx

import "context"

type key struct{}

// With returns a context that carries the recorder of transactional enqueues.
func With(ctx context.Context, recorder any) context.Context {
	return context.WithValue(ctx, key{}, recorder)
}

// From returns the recorder of ctx, or nil outside a test.
func From(ctx context.Context) any { return ctx.Value(key{}) }

// Savepointer is the recorder in the context of a handle.
type Savepointer interface {
	// Savepoint returns a function that forgets the messages recorded after this call.
	Savepoint() (rollback func())
}
