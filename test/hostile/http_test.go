//go:build !race

package hostile

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The attacks on the HTTP listener run with payloads of largePayload bytes.
const largePayload, maxHTTPRSS = 8 << 20, 350_000_000

// webAttacker attacks the HTTP API and the console.
type webAttacker struct {
	*attacker
	addr string
}

func newWebAttacker(t *testing.T) webAttacker {
	t.Helper()
	need.Slow(t, "sends hundreds of megabytes to a server")
	if runtime.GOOS != "linux" {
		need.Missing(t, "linux", "resident memory is read from /proc")
	}
	addr := e2e.FreeAddr(t)
	a, token := newAttacker(t, "--http-listen="+addr, "--max-payload-bytes=8MiB")
	a.token = token
	t.Cleanup(func() {
		t.Logf("peak RSS: %d MB", a.peakRSS()/1e6)
		assert.Less(t, a.peakRSS(), maxHTTPRSS)
		a.server.Kill()
	})
	return webAttacker{a, addr}
}

func (a webAttacker) httpTLS() *tls.Config {
	config := a.tls.Clone()
	config.NextProtos = nil
	return config
}

func (a webAttacker) client() *http.Client {
	jar, err := cookiejar.New(nil)
	require.NoError(a.t, err)
	return &http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: a.httpTLS(), DisableKeepAlives: true}}
}

func (a webAttacker) read(resp *http.Response, err error) (int, string) {
	require.NoError(a.t, err)
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	require.NoError(a.t, err)
	return resp.StatusCode, string(body)
}

// signIn submits the console's sign-in form, and returns a client with the resulting cookies.
func (a webAttacker) signIn(token string) *http.Client {
	c, form := a.client(), url.Values{"token": {token}}
	_, page := a.read(c.Get("https://" + a.addr + "/")) //nolint:bodyclose // closed by read
	for _, field := range regexp.MustCompile(`type="hidden" name="(.*?)" value="(.*?)"`).FindAllStringSubmatch(page, -1) {
		form.Set(field[1], field[2])
	}
	status, page := a.read(c.PostForm("https://"+a.addr+"/sign-in", form)) //nolint:bodyclose // closed by read
	require.Equal(a.t, http.StatusOK, status, page)
	return c
}

// requireServed checks that the healthy principal can enqueue a large message over HTTP and work.
func (a webAttacker) requireServed() {
	req, err := http.NewRequest(http.MethodPost, "https://"+a.addr+"/v1/queues/uploads/messages", bytes.NewReader(make([]byte, 1<<20)))
	require.NoError(a.t, err)
	req.Header.Set("Authorization", "Bearer "+a.healthyToken)
	status, body := a.read(a.client().Do(req)) //nolint:bodyclose // closed by read
	require.Equal(a.t, http.StatusOK, status, body)
	require.NoError(a.t, work(a.t.Context(), a.healthy))
	status, _ = a.server.Get(a.t, "/readyz")
	require.Equal(a.t, http.StatusOK, status)
}

func (a webAttacker) requireOnlyHostileNamed(limit string) {
	n, _ := a.server.Metric(a.t, "queuebox_principal_refusals_total", `principal="hostile"`, limit)
	require.Positive(a.t, n, limit)
	_, found := a.server.Metric(a.t, "queuebox_principal_refusals_total", `principal="healthy"`)
	require.False(a.t, found)
}

func TestHTTP_StalledHTTPUploads(t *testing.T) {
	a := newWebAttacker(t)
	file, err := os.ReadFile(a.authFile)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(a.authFile, bytes.Replace(file, []byte("principals:\n"), []byte("principals:\n  none:\n    grants: []\n"), 1), 0o600))
	none, err := authn.CreateToken(a.authFile, "none", nil, time.Time{})
	require.NoError(t, err)
	// stall announces 16 MiB, sends 40 kB and stops.
	stall := func(token string) *tls.Conn {
		conn := tls.Client(a.dial(a.addr), a.httpTLS())
		_, _ = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\n"+
			"Content-Length: %d\r\n\r\n%s", enqueue, token, 16<<20, strings.Repeat(" ", 40_000))
		return conn
	}
	require.Eventually(t, func() bool {
		status := make([]byte, len("HTTP/1.1 403"))
		_, _ = io.ReadFull(stall(none), status)
		return string(status) == "HTTP/1.1 403"
	}, time.Minute, 100*time.Millisecond, "the server loads the principal without grants, and denies it")

	conns := make([]*tls.Conn, 200)
	for i := range conns {
		stall(none)
		if conns[i] = stall(a.token); i%20 == 1 {
			a.requireServed()
		}
	}
	_, err = authn.RevokeTokens(a.authFile, "hostile")
	require.NoError(t, err)
	for _, conn := range conns {
		require.NoError(t, conn.SetDeadline(time.Now().Add(30*time.Second))) // before the server's timeout
		_, err := conn.Read(make([]byte, 1))
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	}
	a.requireOnlyHostileNamed("credential_ended")
	a.requireServed()
}

func TestHTTP_UnreadHTTPDownloads(t *testing.T) {
	for _, route := range []string{"console", "API"} {
		t.Run(route, func(t *testing.T) {
			a := newWebAttacker(t)
			out, err := a.healthy.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "large", Payload: make([]byte, largePayload)})
			require.NoError(t, err)
			download, hostile := "https://"+a.addr+"/message/data?queue=large&id="+out.GetMessageId(), a.signIn(a.token)
			var wg sync.WaitGroup
			for range 60 {
				req, err := http.NewRequest(http.MethodGet, download, nil)
				if route == "API" {
					body := fmt.Sprintf(`{"queue": "large", "messageId": %q, "includePayload": true}`, out.GetMessageId())
					req, err = http.NewRequest(http.MethodPost, "https://"+a.addr+queueboxv1.AdminService_GetMessage_FullMethodName, strings.NewReader(body))
					req.Header = http.Header{"Authorization": {"Bearer " + a.token}, "Content-Type": {"application/json"}}
				}
				require.NoError(t, err)
				wg.Go(func() {
					if resp, err := hostile.Do(req); err == nil {
						t.Cleanup(func() { _ = resp.Body.Close() })
					}
				})
			}
			a.requireServed()
			wg.Wait()
			status, body := a.read(a.signIn(a.healthyToken).Get(download)) //nolint:bodyclose // closed by read
			require.Equal(t, []int{http.StatusOK, largePayload}, []int{status, len(body)})
			a.requireServed()
			a.requireOnlyHostileNamed("buffer_bytes")
		})
	}
}
