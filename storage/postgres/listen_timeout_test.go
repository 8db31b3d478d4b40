package postgres

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

func TestListenTimeout_HalfOpenListenerFailsWithinOneSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer func() { _ = server.Close() }()
		// Accept the login, the pooler detection and LISTEN, then stop responding.
		go func() {
			b := pgproto3.NewBackend(server, server)
			_, _ = b.ReceiveStartupMessage()
			b.Send(&pgproto3.AuthenticationOk{})
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			_ = b.Flush()
			for _, tag := range []string{"SELECT 0", "LISTEN"} {
				_, _ = b.Receive()
				b.Send(&pgproto3.CommandComplete{CommandTag: []byte(tag)})
				b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
				_ = b.Flush()
			}
			_, _ = io.Copy(io.Discard, server)
		}()
		config, err := pgxpool.ParseConfig("postgres://user@127.0.0.1/db?sslmode=disable")
		require.NoError(t, err)
		config.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) { return client, nil }
		parse := func(string) (target, error) { return target{config: config}, nil }
		s := &Store{listen: core.NewReloader(target{}, "", nil, parse, nil), listenPooler: sessionPooler}

		start := time.Now()
		connected, err := s.listenOnce(t.Context(), func(storage.Notice) {}, func(bool) {})
		require.True(t, connected)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.LessOrEqual(t, time.Since(start), time.Second)
	})
}
