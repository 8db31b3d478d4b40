package docs

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// A shop runs the commands of a guide that uses examples/clienttx.
type shop struct {
	t                           *testing.T
	page, dir, storage, address string
}

// openShop builds the example and places the guide's order, with no server running.
func openShop(t *testing.T, page string) shop {
	t.Helper()
	s := shop{t, page, t.TempDir(), testdb.Postgres(t), e2e.FreeAddr(t)}
	command(t, root, "go", "build", "-o", s.dir, "./examples/clienttx")
	require.Contains(t, s.run("order"), "placed order 1")
	return s
}

func (s shop) run(kind string) string {
	prelude := `export QUEUEBOX_STORAGE=$1; queuebox-server() { "$0" "$@"; }` + "\n"
	return command(s.t, s.dir, "bash", "-e", "-c", prelude+s.script(kind), e2e.Binary(s.t), s.storage)
}

func (s shop) script(kind string) string {
	return strings.ReplaceAll(snippets(s.t, s.page, kind), "go run ./examples/clienttx", "./clienttx")
}

func TestShop_ClientTransactionGuide(t *testing.T) {
	s := openShop(t, "docs/guides/client-transactions.md")
	e2e.Start(t, e2e.Options{Storage: s.storage, Addr: s.address})
	worker, out := exec.CommandContext(t.Context(), "bash", "-c", "exec "+s.script("work")), &syncBuffer{}
	worker.Dir, worker.Stdout, worker.Stderr = s.dir, out, out
	worker.Env = append(os.Environ(), "QUEUEBOX_STORAGE="+s.storage, "QUEUEBOX_SERVER="+s.address)
	require.NoError(t, worker.Start())
	t.Cleanup(func() { _ = worker.Wait() })
	require.Eventually(t, func() bool { return strings.Contains(out.String(), "shipped order 1: teapot") }, hangTimeout, 20*time.Millisecond, "%s", out)
}

func TestOutboxGuide(t *testing.T) {
	need.Program(t, "openssl")
	type request struct {
		header http.Header
		body   []byte
	}
	received := make(chan request, 10)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		received <- request{r.Header, body}
	}))
	t.Cleanup(receiver.Close)

	s := openShop(t, "docs/guides/outbox.md")
	config := filepath.Join(s.dir, "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, []byte(strings.ReplaceAll(s.script("config"), "http://127.0.0.1:8080", receiver.URL)), 0o600))
	s.run("setup")
	e2e.Start(t, e2e.Options{Storage: s.storage, Args: []string{"--config", config}})
	select {
	case r := <-received:
		require.JSONEq(t, `{"id": 1, "item": "teapot"}`, string(r.body))
		require.NotEmpty(t, r.header.Get("X-Message-Id"))
		require.NotEmpty(t, r.header.Get("Webhook-Signature"))
	case <-time.After(hangTimeout):
		t.Fatal("nothing was delivered")
	}
}
