package server_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// This example runs QueueBox inside the program, without a listener, and processes one message.
func Example() {
	dir, err := os.MkdirTemp("", "queuebox")
	check(err)
	defer func() { check(os.RemoveAll(dir)) }()

	ctx, stop := context.WithCancel(context.Background())
	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "queuebox.db")})
	check(err)
	cfg := server.DefaultConfig()
	cfg.Store = store
	srv, err := server.New(cfg)
	check(err)
	stopped := make(chan error)
	go func() { stopped <- srv.Run(ctx) }()

	b, caller := srv.Broker(), broker.Caller{}
	_, err = b.EnqueueOne(ctx, caller, broker.NewMessage{Queue: "mail", Payload: []byte("hello")})
	check(err)

	claimed, err := b.Claim(ctx, caller, broker.ClaimRequest{Queue: "mail", Wait: 10 * time.Second})
	check(err)
	for _, m := range claimed.Messages {
		_, _, err := b.SettleOne(ctx, caller, broker.Settlement{
			Queue: "mail", Claim: broker.RefOf(m), Action: storage.ActionComplete,
		})
		check(err)
		fmt.Printf("completed %s\n", m.Message.Payload)
	}

	stop()
	check(<-stopped)
	check(store.Close())
	// Output: completed hello
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
