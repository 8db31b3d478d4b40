package kafka

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
)

func TestSender_RefusedConnectionIsUnreachable(t *testing.T) {
	closed, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, closed.Close())
	var s relay.Sender
	p := Protocol()
	p.NewSender = func(section *relay.Section) (_ relay.Sender, err error) {
		s, err = newSender(section)
		return s, err
	}
	config := `destinations: {out: {kafka: {topic: t, brokers: ["` + closed.Addr().String() + `"]}}}`
	_, err = relay.Parse([]byte(config), relay.ParseOptions{Protocols: []relay.Protocol{p}})
	require.NoError(t, err)
	defer s.Close()

	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		failure, ok := errors.AsType[*relay.SendError](s.Send(ctx, &relay.Delivery{Input: &expr.Input{}}))
		return ok && failure.Unreachable
	}, time.Minute, time.Millisecond)
}
