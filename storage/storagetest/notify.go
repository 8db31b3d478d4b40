package storagetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// notifyTests covers Notify and Listen.
func notifyTests() []testCase {
	return []testCase{
		{name: "W1_T6_notifications_reach_other_replicas", clocks: realClock, run: notifications},
	}
}

// notifications checks that a notice's Queues, Claims and Sender fields reach another replica. It
// then checks that the listener reconnects after a disconnect.
func notifications(t *testing.T, e *env) {
	if !e.caps.Notifications {
		noNotifications(t, e)
	}
	e.skipWithout(t, capNotifications)
	other := e.replica
	ctx, stop := context.WithCancel(t.Context())
	woken := make(chan storage.QueueReady, 100)
	claims := make(chan storage.Ref, 100)
	senders := make(chan uint64, 100)
	up := make(chan bool, 100)
	done := make(chan error, 1)
	go func() {
		done <- other.Listen(ctx, func(n storage.Notice) {
			for _, q := range n.Queues {
				woken <- q
			}
			for _, ref := range n.Claims {
				claims <- ref
			}
			if n.Sender != 0 {
				senders <- n.Sender
			}
		}, func(is bool) { up <- is })
	}()
	require.True(t, receive(t, up, "listening"), "connected")

	another := e.newQueue(t, settings())
	sent := []storage.QueueReady{
		{QueueID: e.queue.ID}, {QueueID: another.ID, ReadyTime: time.Date(2031, 4, 5, 6, 7, 8, 987654000, time.UTC)},
	}
	require.NoError(t, e.store.Notify(t.Context(), storage.Notice{Queues: sent}))
	got := []storage.QueueReady{receive(t, woken, "the first queue"), receive(t, woken, "the second queue")}
	require.ElementsMatch(t, sent, got, "W7: ready times must be preserved")
	require.NoError(t, e.store.Notify(t.Context(), storage.Notice{}), "empty notice")

	ref := storage.Ref{QueueID: e.queue.ID, Position: 1<<62 + 1, Created: 1 << 51}
	require.NoError(t, e.store.Notify(t.Context(), storage.Notice{Claims: []storage.Ref{ref}}))
	require.Equal(t, ref, receive(t, claims, "a claim (T6)"))

	for _, sender := range []uint64{1, 1<<64 - 1} {
		require.NoError(t, e.store.Notify(t.Context(), storage.Notice{Sender: sender}))
		require.Equal(t, sender, receive(t, senders, "another store's notice"))
		require.NoError(t, other.Notify(t.Context(), storage.Notice{Sender: sender}))
		require.Equal(t, sender, receive(t, senders, "the listener's own notice"))
	}

	if e.in.Disconnect != nil {
		e.disconnect(t)
		require.False(t, receive(t, up, "disconnect callback"), "Listen must report the disconnect")
		require.True(t, receive(t, up, "reconnect callback"), "Listen must reconnect")
		eventually(t, "Notify succeeds after reconnecting", func() bool {
			return e.store.Notify(t.Context(), storage.Notice{Queues: sent}) == nil
		})
		for receive(t, woken, "notice after reconnecting") != sent[1] {
			continue
		}
	}
	stop()
	if err := receive(t, done, "Listen to return"); err != nil {
		require.ErrorIs(t, err, context.Canceled)
	}
}

func noNotifications(t *testing.T, e *env) {
	err := e.store.Listen(t.Context(), func(storage.Notice) {}, func(bool) {})
	require.ErrorIs(t, err, storage.ErrNotSupported)
	require.NoError(t, e.store.Notify(t.Context(), storage.Notice{Queues: []storage.QueueReady{{QueueID: e.queue.ID}}}), "Notify does nothing")
}

// receive returns the next value from c, failing the test after hangTimeout.
func receive[T any](t *testing.T, c <-chan T, what string) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	select {
	case v := <-c:
		return v
	case <-ctx.Done():
		require.FailNow(t, "timed out waiting for: "+what)
		panic("unreachable")
	}
}
