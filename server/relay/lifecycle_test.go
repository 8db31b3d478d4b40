package relay

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/storage"
)

// reload applies config, and checks that it did not wait for anything.
func (r *testReplica) reload(config string) {
	r.t.Helper()
	began := time.Now()
	require.NoError(r.t, r.Reload(r.t.Context(), r.mustParse(config)))
	require.Zero(r.t, time.Since(began))
	advance(100 * time.Millisecond)
}

// blockSlow makes each send whose body starts with "slow" wait until finish is closed.
func (r *testReplica) blockSlow() (finish chan struct{}) {
	finish = make(chan struct{})
	r.onSend(func(ctx context.Context, d *Delivery) error {
		if strings.HasPrefix(string(d.Body), "slow") {
			select {
			case <-finish:
			case <-ctx.Done():
			}
		}
		return ctx.Err()
	})
	return finish
}

func writeCertificate(t *testing.T, certFile, keyFile string) {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	require.NoError(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}

func TestLifecycle_ReloadRestartsOnlyWhatChanged(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	require.NoError(t, os.WriteFile(file("token"), []byte("first"), 0o600))
	writeCertificate(t, file("ca"), file("unused"))
	writeCertificate(t, file("cert"), file("key"))
	config := strings.ReplaceAll(`
sources: {in: {mem: {token: {file: DIR/token}}}}
schedules: {tick: {every: 1h, payload: &shared 1.0}}
routers: {route: {routes: [{to: [a]}]}}
destinations:
  a: {queue: one, mem: {tls: {ca: DIR/ca}}, headers: {v: *shared}}
  b: {timeout: 5s, mem: {tls: {cert: DIR/cert, key: DIR/key}}}`, "DIR", dir)
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		restarted := func(replacements ...string) (names []string) {
			config = strings.NewReplacer(replacements...).Replace(config)
			before := r.config.Load().stages()
			r.reload(config)
			for i, s := range r.config.Load().stages() {
				if s != before[i] {
					names = append(names, s.base().name)
				}
			}
			return names
		}
		require.Empty(t, restarted())
		require.Empty(t, restarted("timeout: 5s, ", "", "key}}}", "key}}, timeout: '5s'} # comment"))
		require.Equal(t, []string{"tick", "a"}, restarted("&shared 1.0", "&shared 1.00"))
		require.Equal(t, []string{"route", "a"}, restarted("queue: one", "queue: two"))
		require.NoError(t, os.WriteFile(file("token"), []byte("second"), 0o600))
		require.Equal(t, []string{"in"}, restarted())
		writeCertificate(t, file("ca"), file("unused"))
		require.Equal(t, []string{"a"}, restarted())
		writeCertificate(t, file("cert"), file("key"))
		require.Equal(t, []string{"b"}, restarted())

		require.Empty(t, restarted("queue: two", "queue: two, queue-settings: {lease: 1m}"))
		_, err := r.admin.DeleteQueue(t.Context(), access.Caller{}, "two", "", true)
		require.NoError(t, err)
		r.add("route", withPayloads("x")...)
		require.Equal(t, time.Minute, r.settings("two").DefaultLease)
	})
}

func TestLifecycle_UnchangedStagesKeepTheirState(t *testing.T) {
	const config = "sources: {in: {mem: {}}}\ndestinations: {slow: {mem: {}}, down: {mem: {}}}\n"
	withRelay(t, ``, func(t *testing.T, r *testReplica) {
		var connections atomic.Int32
		r.consume = func(ctx context.Context, _ *Source) error {
			connections.Add(1)
			return hang(ctx, nil)
		}
		r.reload(config)
		r.onSend(throttle(time.Minute))
		r.add("down", make([]storage.NewMessage, 10)...)
		finish := r.blockSlow()
		r.add("slow", withPayloads("slow")...)

		r.reload(config + "routers: {new: {routes: [{to: []}]}}")
		require.Equal(t, 1, r.metric("outbox_held", "down"))
		advance(20 * time.Second)
		close(finish)
		advance(time.Second)
		require.Equal(t, 1, strings.Count(strings.Join(r.bodies(), ""), "slow"))
		require.Equal(t, storage.StateCompleted, r.only("slow").State)
		require.EqualValues(t, 1, connections.Load())
		require.Zero(t, r.closed)
	})
}

func TestLifecycle_ChangedStageFinishesItsSendsWithinTheConcurrencyLimit(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, timeout: 5m}}`, func(t *testing.T, r *testReplica) {
		finish := r.blockSlow()
		r.add("out", withPayloads("slow", "slow")...)

		r.reload(`destinations: {out: {mem: {}, concurrency: 3, transform: b"new"}}`)
		r.add("out", withPayloads("a")...)
		require.Equal(t, []string{"slow", "slow", "new"}, r.bodies(), "the free slot is used at once")

		r.reload(``)
		r.reload(`destinations: {out: {mem: {}, concurrency: 2}, other: {mem: {}}}`)
		r.add("out", withPayloads("b")...)
		r.add("other", withPayloads("c")...)
		advance(2 * time.Minute)
		require.Equal(t, []string{"slow", "slow", "new", "c"}, r.bodies())

		close(finish)
		advance(time.Second)
		require.Equal(t, []string{"slow", "slow", "new", "c", "b"}, r.bodies())
		require.Equal(t, 4, r.metric("outbox_messages_total", "out", "sent"))
		require.Equal(t, 2, r.closed)
	})
}

func TestLifecycle_StopInterruptsAReplacedStage(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, timeout: 5m}}`, func(t *testing.T, r *testReplica) {
		r.blockSlow()
		r.add("out", withPayloads("slow")...)
		r.reload(`destinations: {out: {mem: {}}}`)
		r.Stop()
		require.Equal(t, 1, r.metric("outbox_messages_total", "out", "released"))
		require.Equal(t, 2, r.closed)
	})
}

func TestLifecycle_ChangedSourceConnectsAfterItHasDisconnected(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, r *testReplica) {
		var connections atomic.Int32
		disconnect := make(chan struct{})
		r.consume = func(ctx context.Context, _ *Source) error {
			connections.Add(1)
			<-disconnect
			return hang(ctx, nil)
		}
		for _, delay := range []string{"1s", "2s", "3s"} {
			r.reload(`sources: {in: {mem: {}, delay: ` + delay + `}}`)
		}
		before := connections.Load()
		close(disconnect)
		advance(time.Second)
		require.Equal(t, []int32{1, 2}, []int32{before, connections.Load()})
	})
}
