package e2e

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// standbyOutage is a database whose commits take effect but are not confirmed between begin and end.
type standbyOutage struct {
	url, cause string
	begin, end func()
}

// Rules: C20
func TestStandby_AbsentStandbySpendsNoAttempt(t *testing.T) {
	t.Parallel()
	t.Run(EnginePostgres, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EnginePostgres)
		pg := dbserver.StartPostgres(t, dbserver.Options{})
		link := proxy.New(t, pg.Addr())
		pg.StartStandby(dbserver.Replication{Synchronous: true, Via: link.Addr()})
		standbyOutage{pg.URL("postgres"), "synchronous_standby_names", func() { link.BlackHole(true) }, func() { link.BlackHole(false) }}.run(t)
	})
	for _, point := range []string{"AFTER_SYNC", "AFTER_COMMIT"} {
		t.Run(EngineMySQL+" "+point, func(t *testing.T) {
			t.Parallel()
			need.Engine(t, EngineMySQL)
			m := dbserver.StartMariaDB(t, dbserver.Options{})
			standby := m.StartStandby(dbserver.Replication{Synchronous: true})
			m.Exec("SET GLOBAL rpl_semi_sync_master_wait_point = " + point)
			standbyOutage{m.URL("q"), "semisynchronous standby", func() { standby.Exec("STOP SLAVE") }, func() { standby.Exec("START SLAVE") }}.run(t)
		})
	}
	t.Run(EngineMongoDB, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EngineMongoDB)
		set := dbserver.StartMongoArbiterSet(t, dbserver.Options{})
		secondary := set.Nodes[1]
		if set.Primary() == secondary {
			secondary = set.Nodes[0]
		}
		standbyOutage{set.URL("q"), "majority", secondary.Kill, secondary.Start}.run(t)
	})
}

func (o standbyOutage) run(t *testing.T) {
	t.Helper()
	servers := []*Server{Start(t, Options{Storage: o.url, Args: []string{"--auto-migrate", "--queue-max-attempts=1"}}), Start(t, Options{Storage: o.url})}
	first, second := servers[0].Client(t), servers[1].Client(t)
	ids := map[string][]string{"with-id": enqueueMany(t, first, "with-id", 5), "without-id": enqueueMany(t, first, "without-id", 5)}

	o.begin()
	var wg sync.WaitGroup
	var failure error
	req := &queueboxv1.ClaimRequest{Queue: "with-id", MaxMessages: 3, LeaseMs: 1000, WorkerId: "w", ClaimId: newClaimID()}
	wg.Go(func() { _, failure = first.Claim(callContext(t), req) })
	wg.Go(func() {
		_, _ = first.Claim(callContext(t), &queueboxv1.ClaimRequest{Queue: "without-id", MaxMessages: 3, LeaseMs: 1000})
	})
	for _, s := range servers {
		eventually(t, "readiness names the cause", func() bool {
			code, body := s.Get(t, "/readyz")
			return code == http.StatusServiceUnavailable && strings.Contains(body, o.cause)
		})
	}
	report, code := Run(t, nil, "doctor", "--storage="+o.url)
	require.Equal(t, 1, code, report)
	require.Contains(t, report, o.cause)
	wg.Wait()
	RequireStatus(t, failure, outcomeUnknown)
	_, err := second.Claim(callContext(t), req)
	RequireStatus(t, err, storageUnavailable)

	o.end()
	require.NoError(t, servers[1].WaitServing(hangTimeout))
	for queue, want := range ids {
		var got []string
		for range want {
			m := claimSoon(t, second, queue, time.Hour).GetMessage()
			require.EqualValues(t, 1, m.GetAttempt())
			got = append(got, m.GetMessageId())
		}
		require.ElementsMatch(t, want, got)
	}
}
