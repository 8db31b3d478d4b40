package server

import (
	"fmt"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

// Client returns a new Go client that reaches the server over an in-memory connection. To
// administer queues, pass its Conn to queueboxv1.NewAdminServiceClient. Client may be called before
// the server starts; calls then wait for the start, as they would wait for a remote server.
//
// The client has full access, as the principal "(embedded)". To restrict it to the grants of a
// principal in the auth file, pass queuebox.WithToken. TLS, the limits on connections and buffers,
// and the gRPC options passed to [New] do not apply to it. It takes no address or credential from
// the environment, and logs to Config.Logger unless opts name another logger.
//
// The server closes the client after draining, and calls then fail with queuebox.ErrClosed. Once
// the server refuses new RPCs, Client returns that error too.
func (s *Server) Client(opts ...queuebox.Option) (*queuebox.Client, error) {
	return s.local.dial(append([]queuebox.Option{queuebox.WithLogger(s.cfg.Logger)}, opts...))
}

// localClients holds the clients that Server.Client has returned, and the server that they use.
type localClients struct {
	newServer func() *grpcapi.InProcess
	serving   sync.WaitGroup

	mu               sync.Mutex
	server           *grpcapi.InProcess // nil until the first dial
	clients          []*queuebox.Client
	started, stopped bool
}

func (l *localClients) dial(opts []queuebox.Option) (*queuebox.Client, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return nil, fmt.Errorf("the server has stopped: %w", queuebox.ErrClosed)
	}
	if l.server == nil {
		l.server = l.newServer()
		if l.started {
			l.serving.Go(l.server.Serve)
		}
	}
	// Setting these two keeps the client from reading them from the environment.
	defaults := []queuebox.Option{queuebox.WithInsecure(), queuebox.WithToken(queuebox.StaticToken(grpcapi.InProcessToken))}
	transport := queuebox.WithDialOptions(grpc.WithContextDialer(l.server.Dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	client, err := queuebox.Dial("passthrough:///in-process", append(slices.Concat(defaults, opts), transport)...)
	if err != nil {
		return nil, err
	}
	l.clients = append(slices.DeleteFunc(l.clients, isClosed), client)
	return client, nil
}

func isClosed(c *queuebox.Client) bool {
	conn, ok := c.Conn().(*grpc.ClientConn)
	return ok && conn.GetState() == connectivity.Shutdown
}

// start lets the clients connect.
func (l *localClients) start() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.started = true
	if l.server != nil {
		l.serving.Go(l.server.Serve)
	}
}

// refuseNew makes dial fail. It returns the server, which is nil if there has been no client.
func (l *localClients) refuseNew() *grpcapi.InProcess {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	return l.server
}

// gracefulStop refuses new RPCs and waits for those in progress.
func (l *localClients) gracefulStop() {
	if server := l.refuseNew(); server != nil {
		server.GracefulStop()
	}
}

// stop closes the clients, which would otherwise wait for the server to return, and aborts their RPCs.
func (l *localClients) stop() {
	server := l.refuseNew()
	if server == nil {
		return
	}
	for _, client := range l.clients { // dial no longer changes the slice
		_ = client.Close() // fails only if the connection is already closed
	}
	server.Stop()
	l.serving.Wait()
}
