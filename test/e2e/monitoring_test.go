package e2e

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// awaitMetric waits until the sum of a series across the servers equals want.
func awaitMetric(t *testing.T, series string, want int, servers ...*Server) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		got := 0
		for _, s := range servers {
			n, _ := s.Metric(t, series)
			got += int(n)
		}
		if got == want {
			return
		}
		require.True(t, time.Now().Before(deadline), "%s is %d, want %d", series, got, want)
	}
}

// Stalled workers send no requests, so the replicas must notice the lost leases themselves.
func TestMonitoring_LostLeasesAndDeadLettersAreCountedOnce(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		servers := []*Server{db.Start(t, shortLeases), db.Start(t, shortLeases)}
		clients := []*Client{servers[0].Client(t), servers[1].Client(t)}
		c := clients[0]
		for i := range 3 {
			_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", MaxAttempts: 2, IdempotencyKey: fmt.Sprint("key", i)})
			require.NoError(t, err)
		}
		var lines []string
		for i := range 6 {
			req := &queueboxv1.ClaimRequest{Queue: "q", WorkerId: fmt.Sprint("stalled", i), LeaseMs: 200, WaitMs: 20_000}
			got := claimWith(t, clients[i%2], req).GetMessages()
			require.Len(t, got, 1)
			id := regexp.QuoteMeta(got[0].GetMessage().GetMessageId())
			lines = append(lines, `lease expired.*queue\W+q\W.*`+id+`.*`+req.GetWorkerId())
		}
		awaitMetric(t, `queuebox_messages_dead_total{queue="q",reason="lease_expired"}`, 3, servers...)
		awaitMetric(t, `queuebox_leases_reclaimed_total{queue="q"}`, 6, servers...)
		awaitMetric(t, `queuebox_claims_lost_total{component="pull"}`, 6, servers...)
		for _, line := range lines {
			pattern := regexp.MustCompile(line)
			require.Eventually(t, func() bool { return pattern.MatchString(servers[0].Log() + servers[1].Log()) }, time.Minute, 10*time.Millisecond, line)
		}

		if !db.UsesSQL {
			return
		}

		// Client transactions create dead letters without any request to a replica.
		enqueue(t, c, "q", "rejected")
		m, st, conn := claimSoon(t, c, "q", time.Hour), clientTxStatements(t, c), openAsClient(t, db)
		tx, err := conn.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		var ignored any
		require.NoError(t, tx.QueryRowContext(t.Context(), st["dead_letter"].GetSql(), m.GetMessage().GetMessageId(), m.GetClaimToken(), "error", "code").
			Scan(&ignored, &ignored, &ignored, &ignored))
		_, err = tx.ExecContext(t.Context(), st["enqueue"].GetSql(), []byte("other content"), nil, nil, "key0", nil, nil, nil, nil, nil, nil)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
		awaitMetric(t, `queuebox_messages_settled_total{outcome="dead",queue="q"}`, 1, servers...)
		awaitMetric(t, `queuebox_messages_dead_total{queue="q",reason="rejected"}`, 1, servers...)
		awaitMetric(t, `queuebox_messages_dead_total{queue="q",reason="idempotency_key_reused"}`, 1, servers...)
		for _, s := range servers {
			awaitMetric(t, `queuebox_queue_messages{queue="q",status="dead"}`, 5, s)
		}
	})
}

// startPrometheus starts a Prometheus that scrapes two servers. It returns the query API's address.
func startPrometheus(t *testing.T, program string, a, b *Server) string {
	t.Helper()
	dir, addr := t.TempDir(), FreeAddr(t)
	// The scrape timeout cannot exceed the interval, so a shorter interval could fail on a busy machine.
	config := fmt.Appendf(nil, "scrape_configs: [{job_name: queuebox, scrape_interval: 2s, static_configs: [{targets: [%q, %q]}]}]", a.HTTPAddr, b.HTTPAddr)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "config.yml"), config, 0o600))
	cmd := exec.CommandContext(t.Context(), program, "--config.file=config.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr, "--log.level=warn")
	cmd.Dir, cmd.Stderr = dir, t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return addr
}

// publishedQueries returns the queries of the dashboard and the monitoring guide, and every series
// selector in the alert rules.
func publishedQueries(t *testing.T) (queries []string) {
	t.Helper()
	variables := strings.NewReplacer(`\"`, `"`, "$job", "queuebox", "$queue", ".*", "$__rate_interval", "5m")
	for _, source := range [][2]string{
		{"deploy/grafana/queuebox.json", `"expr":\s*"((?:\\.|[^"\\])*)"`},
		{"deploy/grafana/queuebox.json", `label_values\((.*), \w+\)`},
		{"deploy/alerts.yml", `\b((?:up\b|queuebox_\w+|grpc_server_\w+)(?:\{.*?\})?)`},
		{"docs/guides/monitor.md", "(?s)```promql\n(.*?)```"},
	} {
		content, err := os.ReadFile(filepath.Join("..", "..", source[0]))
		require.NoError(t, err)
		require.True(t, filepath.Ext(source[0]) != ".json" || json.Valid(content), "%s is not valid JSON", source[0])
		matches := regexp.MustCompile(source[1]).FindAllStringSubmatch(string(content), -1)
		require.NotEmpty(t, matches, source)
		for _, m := range matches {
			queries = append(queries, variables.Replace(m[1]))
		}
	}
	return queries
}

func TestMonitoring_PrometheusReturnsDataForEveryQuery(t *testing.T) {
	need.Slow(t, "waits for Prometheus to scrape")
	program, promtool := need.Program(t, "prometheus"), need.Program(t, "promtool")
	t.Parallel()
	db, cert := SQLite(t), testcert.NewCA(t).Issue(t, "localhost")
	authFile := filepath.Join(t.TempDir(), "auth.yaml")
	text, code := Run(t, nil, "token", "create", "ops", "--grant=admin:*", "--expires=90d", "--auth-file", authFile)
	require.Zero(t, code, text)
	// The second replica serves no requests. It has the metrics that exist only with TLS and tokens.
	busy, secure := db.Start(t), db.Start(t, "--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--auth-file", authFile)
	prometheus, c := &Server{HTTPAddr: startPrometheus(t, program, busy, secure)}, busy.Client(t)

	enqueueMany(t, c, "backlog", 10)
	claimOne(t, c, "backlog", time.Hour)
	for _, req := range []*queueboxv1.EnqueueRequest{{DelayMs: 3_600_000}, {OrderingKey: "k"}} {
		req.Queue = "backlog"
		for range 3 {
			_, err := c.Enqueue(callContext(t), req)
			require.NoError(t, err)
		}
	}
	queries := publishedQueries(t)
	for _, condition := range []string{
		`queuebox_queue_messages{queue="backlog",status="ready"} == 10`,
		`queuebox_queue_messages{queue="backlog",status="running"} == 1`,
		`queuebox_queue_messages{queue="backlog",status="blocked"} == 2`,
		`queuebox_queue_messages{queue="backlog",status="scheduled"} == 3`,
		`queuebox_queue_oldest_ready_age_seconds{queue="backlog"} > 1 < 900`,
		`queuebox_queue_oldest_due_age_seconds{queue="backlog"} > 1 < 900`,
		`queuebox_queue_oldest_claim_age_seconds{queue="backlog"} > 1 < 900`,
		`scrape_samples_scraped < 2500`,
	} {
		queries = append(queries, "count("+condition+") == 2") // true on both replicas
	}
	for _, query := range queries {
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
			_, body, err := prometheus.get(callContext(t), "/api/v1/query?query="+url.QueryEscape(query))
			if strings.Contains(body, `"value":`) && !strings.Contains(body, `"NaN"`) {
				break
			}
			require.True(t, time.Now().Before(deadline), "%s returned %s (error: %v)", query, body, err)
			// Rates and quantiles need activity between two scrapes.
			enqueue(t, c, "q", "x")
			_, err = complete(t, c, "q", claimSoon(t, c, "q", time.Hour))
			require.NoError(t, err)
		}
	}

	_, page := secure.Get(t, "/metrics")
	lint := exec.CommandContext(t.Context(), promtool, "check", "metrics")
	lint.Stdin = strings.NewReader(page)
	out, err := lint.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
