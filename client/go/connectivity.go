package queuebox

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/queuebox/queuebox/client/go/internal/throttle"
)

// warnRetrying logs a failed request, unless it has recently logged the same text and code. An
// outage fails the requests of every queue and job, and each of their retries.
func (c *Client) warnRetrying(ctx context.Context, text, queue string, err error) {
	if ctx.Err() == nil && c.warnings.Allow(text+status.Code(err).String()) {
		c.logger.WarnContext(ctx, text, "queue", queue, "error", err) //nolint:sloglint // every caller passes a literal
	}
}

// logConnectivity logs connection failures and recoveries until the client is closed. RPCs wait for
// a connection instead of failing, so an outage would otherwise be silent.
func (c *Client) logConnectivity() {
	logged := false // whether the current outage has been logged
	var last time.Time
	for {
		state := c.conn.GetState()
		next := c.lifetime
		done := context.CancelFunc(func() {})
		switch state {
		case connectivity.TransientFailure:
			pause := throttle.Interval - now().Sub(last)
			if last.IsZero() || pause <= 0 {
				if cause := c.connectionFailure(); cause != "" {
					c.logger.WarnContext(c.lifetime, "server unreachable; retrying", "target", c.address, "cause", cause)
					logged = true
					last = now()
				}
				pause = throttle.Interval
			}
			next, done = context.WithTimeout(c.lifetime, pause)
		case connectivity.Ready:
			if logged {
				c.logger.InfoContext(c.lifetime, "reconnected to server", "target", c.address)
				logged = false
			}
		case connectivity.Shutdown:
			return
		case connectivity.Idle, connectivity.Connecting:
		}

		c.conn.WaitForStateChange(next, state)
		done()
		if c.lifetime.Err() != nil {
			return
		}
	}
}

// connectionFailure returns the reason the connection is down, or "" if it has recovered. gRPC
// reveals the reason only in the error of an RPC that does not wait for a connection, so this
// function sends a health check with WaitForReady(false).
func (c *Client) connectionFailure() string {
	ctx, cancel := context.WithTimeout(c.lifetime, time.Second)
	defer cancel()
	_, err := healthpb.NewHealthClient(c.conn).Check(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(false))
	if st := status.Convert(err); st.Code() == codes.Unavailable && c.conn.GetState() != connectivity.Ready {
		return st.Message()
	}
	return ""
}
