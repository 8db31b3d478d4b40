package queuebox_test

import (
	"context"
	"flag"
	"os"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
)

var server = flag.String("server", "", "address of an empty server for the examples that need one")

// TestRunExamples_ExamplesWithServer runs the examples that need a server. This module does not depend on the
// server, so test/sdk starts one.
func TestRunExamples_ExamplesWithServer(t *testing.T) {
	if *server == "" {
		t.Skip("run make test SUITE=sdk-packages")
	}
	t.Setenv("QUEUEBOX_SERVER", *server)
	var err error
	client, err = queuebox.Dial("")
	require.NoError(t, err)
	defer func() { _ = client.Close() }()
	greetings = queuebox.NewResultQueue[string, string](client, "greetings")

	mail := queuebox.NewResultQueue[string, string](client, "mail").WithCodec(queuebox.RawCodec{})
	sent, err := mail.EnqueueBatch(ctx, make([]queuebox.Item[string], 2))
	require.NoError(t, err)
	handles, err := client.Claim(ctx, queuebox.ClaimOptions{Queue: "mail", Wait: queuebox.WaitForever})
	require.NoError(t, err)
	handle = handles[0]
	ExampleHandle_Complete()
	ExampleClient_Claim()
	last, err := mail.Enqueue(ctx, `"ada@example.com"`)
	require.NoError(t, err)
	sent = append(sent, last)
	Example()
	for i, want := range []string{"paid", "", ""} {
		result, err := mail.Wait(ctx, sent[i].Target())
		require.NoError(t, err)
		require.Equal(t, want, result)
	}

	_, err = greetings.Enqueue(ctx, "Ada", queuebox.WithIdempotencyKey("greeting-17"))
	require.NoError(t, err)
	ExampleQueue_Cancel()
	ExampleClient_Conn()

	serve := func(example, stop func()) {
		var running sync.WaitGroup
		running.Go(example)
		ExampleResultQueue_Call()
		ExampleQueue_Wait()
		stop()
		running.Wait()
	}
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	terminate := func() { require.NoError(t, self.Signal(syscall.SIGTERM)) }
	serve(ExampleWorker, terminate)
	serve(ExampleWorker_Run_gracefulShutdown, terminate)

	defer func() { ctx = context.Background() }()
	var cancel context.CancelFunc
	ctx, cancel = context.WithCancel(t.Context()) //nolint:fatcontext // the examples read this variable
	serve(ExampleQueue_Handle, cancel)
}
