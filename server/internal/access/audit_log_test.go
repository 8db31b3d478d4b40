package access

import (
	"context"
	"io"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

func TestAuditLog_FloodIsSummarized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		ac := loggingTo(&log)
		c := Caller{Principal: auth.Unrestricted("p"), action: ActPauseQueue}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go ac.auditLog.run(ctx)
		flood := func(n int) {
			for range n {
				ac.AuthenticationFailed(ctx, "Claim", "unknown token")
				ac.Audit(ctx, c, "q", nil)
			}
		}
		flood(500)
		require.Error(t, ac.deny(ctx, &c, "q"))
		time.Sleep(auditSummaryInterval)
		synctest.Wait()
		flood(150)
		stop()
		synctest.Wait()
		for text, want := range map[string]int{
			"unknown token": 200, "outcome=ok": 650, "outcome=denied": 1,
			"outcome=unauthenticated suppressed=400\n": 1, "outcome=unauthenticated suppressed=50\n": 1,
		} {
			require.Equal(t, want, strings.Count(log.String(), text), text)
		}
		require.Equal(t, 650, counterValue(t, ac.auditLog.events.WithLabelValues("unauthenticated")))
	})
}

func TestAuditLog_OnePrincipalsFloodDoesNotHideAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		ac := loggingTo(&log)
		deny := func(name string, n int) {
			for range n {
				require.Error(t, ac.deny(t.Context(), &Caller{Principal: &auth.Principal{Name: name}, action: ActPauseQueue}, "q"))
			}
		}
		deny("mallory", auditBurst+7)
		deny("alice", 1)
		require.Equal(t, auditBurst, strings.Count(log.String(), "principal=mallory"))
		require.Contains(t, log.String(), "outcome=denied principal=alice")

		for i := range 2 * maxRejectionLogs {
			deny(strconv.Itoa(i), 1)
		}
		require.Len(t, ac.auditLog.rejections, maxRejectionLogs+1, "further principals share one limiter")
		go ac.auditLog.run(t.Context())
		time.Sleep(2 * auditSummaryInterval)
		synctest.Wait()
		require.Contains(t, log.String(), "outcome=denied principal=mallory suppressed=7\n")
		require.Empty(t, ac.auditLog.rejections, "idle limiters are discarded")
	})
}

func loggingTo(log io.Writer) *Control {
	cfg := Config{AuditLogger: slog.New(slog.NewTextHandler(log, nil)), Now: time.Now}
	return New(cfg, gate.New(storage.Capabilities{}), telemetry.NewMetrics(0, nil, nil))
}

func counterValue(t *testing.T, c prometheus.Collector) int {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(c)
	families, err := registry.Gather()
	require.NoError(t, err)
	return int(families[0].GetMetric()[0].GetCounter().GetValue())
}
