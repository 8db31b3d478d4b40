package queuebox

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/queuebox/queuebox/client/go/internal/isolation"
	"github.com/queuebox/queuebox/client/go/internal/private"
	"github.com/queuebox/queuebox/client/go/internal/throttle"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Client is a connection to a QueueBox server, or to several replicas behind one name. It is safe
// for concurrent use.
//
// Use one Client per process. Workers that share a Client have their lease renewals batched
// together, never run two handlers for the same message at once, and isolate crashes together.
type Client struct {
	privateAPI

	conn     *grpc.ClientConn
	address  string
	worker   queueboxv1.WorkerServiceClient
	producer queueboxv1.ProducerServiceClient
	admin    queueboxv1.AdminServiceClient
	logger   *slog.Logger
	tracer   Tracer // nil if tracing is off
	workerID string

	requestTimeout time.Duration

	// lifetime is the context for background work such as renewals. Close cancels it.
	lifetime context.Context //nolint:containedctx // spans the client's lifetime, not one call
	cancel   context.CancelCauseFunc

	mu       sync.Mutex
	closed   bool
	renewers map[string]*renewer
	tasks    sync.WaitGroup
	// By queue, these maps hold what enqueues and Queue.Claim have declared.
	declarations  map[string]declaration
	claimSettings map[string]*QueueSettings

	warnings throttle.Log

	// The running map has an entry for each message whose handler is running (K8). The entry's
	// value is normally nil. If the message is delivered again meanwhile, the goroutine with the
	// new delivery stores a channel in the entry and waits on it. The channel is closed when the
	// running handler returns.
	runningMu sync.Mutex
	running   map[runningKey]chan struct{}
	// suspects is shared by all workers, because a crash ends them all (K19).
	suspects isolation.Limit

	heartbeat    *heartbeat
	settler      *settler
	keysDisabled bool
	txRecorder   txRecorder // nil except in tests
}

// Dial returns a client for target, which is HOST, HOST:PORT or a gRPC target such as
// "dns:///queuebox.example.com:7420". An empty target selects the value of QUEUEBOX_SERVER, or else
// 127.0.0.1. The default port is 7420. The client reads no service config from DNS.
//
// By default the client uses plaintext for a loopback address and TLS for any other. To change that,
// pass [WithTLS], [WithCAFile], [WithClientCertificate] or [WithInsecure], or set the variables
// QUEUEBOX_SERVER_TLS, QUEUEBOX_CA_CERT, QUEUEBOX_CLIENT_CERT and QUEUEBOX_CLIENT_KEY, or
// QUEUEBOX_SERVER_PLAINTEXT. An option overrides a variable.
//
// The client connects on first use. While the server is unreachable, calls wait and the client logs
// a warning (see [WithLogger]). The caller must call Close when done.
func Dial(target string, opts ...Option) (*Client, error) {
	s := settings{logger: slog.Default(), maxResponseBytes: DefaultMaxResponseBytes}
	for _, o := range opts {
		o(&s)
	}
	if s.workerID == "" {
		s.workerID = defaultWorkerID()
	}
	if v := cmp.Or(checkName("worker_id", s.workerID), checkNotNegative("request_timeout", s.requestTimeout)); v != nil {
		return nil, v.err("dial")
	}

	target, err := resolveAddress(target)
	if err != nil {
		return nil, err
	}
	options, err := s.dialOptions(target)
	if err != nil {
		return nil, err
	}

	address := target
	if host, _, _ := net.SplitHostPort(target); !namesResolver(target) && net.ParseIP(host) == nil && !loopback(target) {
		// gRPC's DNS resolver looks a name up at most every 30 s, which is a whole lease. Without
		// it, each connection attempt resolves the name.
		target = "passthrough:///" + target
	}
	conn, err := grpc.NewClient(target, options...)
	if err != nil {
		return nil, fmt.Errorf("queuebox: dial %q: %w", target, err)
	}

	if s.tracer != nil {
		s.tracer = safeTracer{s.tracer, s.logger}
	}
	lifetime, finish := context.WithCancelCause(context.Background())
	c := &Client{
		conn:           conn,
		address:        address,
		worker:         queueboxv1.NewWorkerServiceClient(conn),
		producer:       queueboxv1.NewProducerServiceClient(conn),
		admin:          queueboxv1.NewAdminServiceClient(conn),
		logger:         s.logger,
		tracer:         s.tracer,
		workerID:       s.workerID,
		requestTimeout: cmp.Or(s.requestTimeout, defaultRequestTimeout),
		lifetime:       lifetime,
		cancel:         finish,
		renewers:       make(map[string]*renewer),
		running:        make(map[runningKey]chan struct{}),
		keysDisabled:   s.keysDisabled,

		declarations:  make(map[string]declaration),
		claimSettings: make(map[string]*QueueSettings),
	}

	c.privateAPI = private.New(clientAPI{c})
	c.heartbeat = &heartbeat{client: c, renewers: c.allRenewers}
	c.settler = newSettler(c)
	c.start(c.logConnectivity)
	return c, nil
}

// Conn returns the underlying connection for use with generated stubs, such as AdminService's. It
// is valid until Close.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// Close stops all renewals and closes the connection. The contexts of unsettled handles are
// cancelled with cause ErrClosed, and their leases are left to expire. To avoid that, stop all
// workers before calling Close. Close is idempotent.
//
// If an enqueue is still declaring its queue's settings and the server is reachable, Close first
// waits up to 2 seconds for that.
func (c *Client) Close() error {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil
	}
	c.closed = true
	c.mu.Unlock()

	c.awaitDeclarations()
	c.cancel(ErrClosed)
	err := c.conn.Close()
	c.tasks.Wait()
	if err != nil {
		return fmt.Errorf("queuebox: close: %w", err)
	}
	return nil
}

// start runs f in a goroutine that Close waits for. It returns false without running f if the
// client is closed. f must return once c.lifetime is done.
func (c *Client) start(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.tasks.Go(f)
	return true
}

// renewer returns the renewer that extends this client's leases in queue, creating it on first use.
func (c *Client) renewer(queue string) *renewer {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.renewers[queue]
	if r == nil {
		r = newRenewer(c.heartbeat, queue)
		c.renewers[queue] = r
	}
	return r
}

func (c *Client) allRenewers() []*renewer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.renewers))
}

// newUUID returns a random UUID, version 4.
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never returns an error
	b[6] = b[6]&0x0f | 0x40
	b[8] = b[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[0:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// defaultWorkerID returns "host-pid-random". The random suffix is needed because PIDs are reused,
// especially in containers.
func defaultWorkerID() string {
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "worker"
	}
	if len(host) > 200 {
		host = host[:200]
	}
	return fmt.Sprintf("%s-%d-%s", host, os.Getpid(), newUUID()[:8])
}
