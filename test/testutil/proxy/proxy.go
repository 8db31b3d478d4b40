package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Proxy listens on a free port of 127.0.0.1 and forwards connections to one target.
type Proxy struct {
	protocol func() protocol
	lis      net.Listener
	done     sync.WaitGroup
	trips    atomic.Int64

	mu       sync.Mutex
	target   string
	closed   bool
	links    map[*link]struct{}
	refuse   bool
	hole     bool
	delay    time.Duration
	cutter   *Cutter
	accepted int
	changed  chan struct{} // closed and replaced to wake waitToForward after BlackHole or Close
}

// link pairs a client connection with its connection to the target.
type link struct {
	client, server net.Conn
	once           sync.Once
}

// cut resets both connections, so that neither side sees a clean shutdown.
func (l *link) cut() {
	l.once.Do(func() {
		for _, c := range []net.Conn{l.client, l.server} {
			if tcp, ok := c.(*net.TCPConn); ok {
				_ = tcp.SetLinger(0)
			}
			_ = c.Close()
		}
	})
}

// ForURL starts a proxy for a PostgreSQL or MySQL URL and returns the proxied URL. The proxy closes
// when the test ends.
func ForURL(tb testing.TB, raw string) (p *Proxy, through string) {
	tb.Helper()
	u, err := url.Parse(raw)
	if err != nil {
		tb.Fatal("proxy: the URL cannot be parsed")
	}
	p = New(tb, u.Host)
	if u.Scheme == "mysql" || u.Scheme == "mariadb" {
		p.mu.Lock()
		p.protocol = newMySQL
		p.mu.Unlock()
	}
	u.Host = p.Addr()
	return p, u.String()
}

// New starts a proxy for target ("host:port"). The proxy closes when the test ends. Its CutAt
// method assumes the PostgreSQL protocol.
func New(tb testing.TB, target string) *Proxy {
	tb.Helper()
	p, err := Start(tb.Context(), target)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(p.Close)
	return p
}

// Start starts a proxy for target ("host:port"). The caller must close the proxy.
func Start(ctx context.Context, target string) (*Proxy, error) {
	lis, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("proxy for %s: %w", target, err)
	}
	p := &Proxy{target: target, protocol: newPostgres, lis: lis, links: map[*link]struct{}{}, changed: make(chan struct{})}
	p.done.Go(p.accept)
	return p, nil
}

// Addr returns the proxy's listening address.
func (p *Proxy) Addr() string { return p.lis.Addr().String() }

// URL returns the given URL with its host replaced by this proxy.
func (p *Proxy) URL(raw string) (string, error) {
	u, err := url.Parse(raw)
	if err != nil {
		return "", errors.New("proxy: the URL cannot be parsed")
	}
	u.Host = p.Addr()
	return u.String(), nil
}

// Close cuts every connection and frees the port.
func (p *Proxy) Close() {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return
	}
	p.closed = true
	p.signal()
	p.mu.Unlock()
	_ = p.lis.Close()
	p.Cut()
	p.done.Wait()
}

// Cut resets all open connections. New connections are still accepted.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.cut()
	}
}

// Retarget sends new connections to target ("host:port"), like a DNS change. Open connections stay
// with the old target; use Cut to reset them.
func (p *Proxy) Retarget(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
}

// Refuse sets whether new connections are reset immediately. It does not affect open connections;
// use Cut for those.
func (p *Proxy) Refuse(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refuse = on
}

// BlackHole sets whether forwarding is suspended. Connections stay open, as during a network
// partition, and pending data is delivered when forwarding resumes.
func (p *Proxy) BlackHole(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hole != on {
		p.hole = on
		p.signal()
	}
}

// Delay adds latency d to each chunk of data in both directions.
func (p *Proxy) Delay(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delay = d
}

// Open returns the number of open connections.
func (p *Proxy) Open() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.links)
}

// Accepted returns the total number of accepted connections.
func (p *Proxy) Accepted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.accepted
}

// RoundTrips returns the number of requests that clients have begun to send, summed over all
// connections. All the data that a client sends between two responses counts as one request.
func (p *Proxy) RoundTrips() int { return int(p.trips.Load()) }

// signal wakes the goroutines blocked in waitToForward. The caller must hold p.mu.
func (p *Proxy) signal() {
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *Proxy) accept() {
	for {
		client, err := p.lis.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		p.accepted++
		refuse := p.refuse || p.closed
		p.mu.Unlock()
		if refuse {
			(&link{client: client, server: client}).cut()
			continue
		}
		p.done.Go(func() { p.serve(client) })
	}
}

func (p *Proxy) serve(client net.Conn) {
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	server, err := new(net.Dialer).DialContext(context.Background(), "tcp", target)
	if err != nil {
		(&link{client: client, server: client}).cut()
		return
	}
	l := &link{client: client, server: server}
	p.mu.Lock()
	// Reject the connection if Close, Refuse or Retarget was called during the dial. The caller may
	// also have called Cut, which cannot reset a connection that is not yet in p.links.
	reject, t := p.closed || p.refuse || p.target != target, newTap(p, l)
	if !reject {
		p.links[l] = struct{}{}
	}
	p.mu.Unlock()
	if reject {
		l.cut()
		return
	}
	defer func() {
		l.cut()
		p.mu.Lock()
		delete(p.links, l)
		p.mu.Unlock()
	}()
	var copiers sync.WaitGroup
	copiers.Go(func() { p.copy(server, client, t.request, l) })
	copiers.Go(func() { p.copy(client, server, t.response, l) })
	copiers.Wait()
}

// copy forwards data from src to dst, dropping each chunk for which inspect returns false.
func (p *Proxy) copy(dst, src net.Conn, inspect func([]byte) bool, l *link) {
	buf := make([]byte, 64<<10)
	for {
		n, err := src.Read(buf)
		if n > 0 {
			if !p.waitToForward() {
				l.cut()
				return
			}
			if inspect(buf[:n]) {
				if _, werr := dst.Write(buf[:n]); werr != nil {
					l.cut()
					return
				}
			}
		}
		if err != nil {
			// After EOF, close only the write side of dst, because the peer on src may still be
			// reading.
			if tcp, ok := dst.(*net.TCPConn); ok && errors.Is(err, io.EOF) {
				_ = tcp.CloseWrite()
			} else {
				l.cut()
			}
			return
		}
	}
}

// waitToForward sleeps for the configured delay and blocks while BlackHole is on. It returns false
// if the proxy is closed.
func (p *Proxy) waitToForward() bool {
	p.mu.Lock()
	d := p.delay
	p.mu.Unlock()
	if d > 0 {
		time.Sleep(d)
	}
	for {
		p.mu.Lock()
		hole, closed, changed := p.hole, p.closed, p.changed
		p.mu.Unlock()
		if closed {
			return false
		}
		if !hole {
			return true
		}
		<-changed
	}
}
