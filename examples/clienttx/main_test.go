package main

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/test/e2e"
)

func TestMain(m *testing.M) { os.Exit(e2e.Main(m)) }

func TestOrdersPlacedWithoutAServerShipOnce(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	db := e2e.Postgres(t)
	var references []string
	for _, item := range []string{"teapot", "kettle"} {
		var out strings.Builder
		require.NoError(t, run(ctx, &out, db.URL, e2e.FreeAddr(t), "order", item))
		_, reference, found := strings.Cut(strings.TrimSpace(out.String()), " with reference ")
		require.True(t, found, out.String())
		references = append(references, reference)
	}

	server := db.Start(t)
	stopped := make(chan error, 1)
	go func() { stopped <- run(ctx, io.Discard, db.URL, server.Addr, "work") }()
	client, err := queuebox.Dial(server.Addr)
	require.NoError(t, err)
	defer func() { _ = client.Close() }()
	for _, reference := range references {
		err := queuebox.NewQueue[Order](client, "orders").Wait(ctx, queuebox.Target{IdempotencyKey: reference})
		require.NoError(t, err)
	}
	cancel()
	require.NoError(t, <-stopped)
	require.Equal(t, []string{"teapot", "kettle"},
		e2e.Rows(t, db.Open(t), "SELECT item FROM shipments JOIN orders ON id = order_id ORDER BY id"))
}
