package relay

import (
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

const claimsLostMetric = "queuebox_claims_lost_total"

// Rules: E12, OB1
func TestClaims_OnlyCommittedTransactionsAreDelivered(t *testing.T) {
	t.Parallel()
	s, storage := httpSink(t), e2e.Postgres(t).URL
	r := startReplica(t, storage, fmt.Sprintf(`destinations: {out: {%s}}`, s.config))
	res, err := r.client.Admin.GetTransactionSql(t.Context(), &queueboxv1.GetTransactionSqlRequest{Queue: "out"})
	require.NoError(t, err)
	statements := map[string]string{}
	for _, statement := range res.GetStatements() {
		statements[statement.GetName()] = statement.GetSql()
	}
	application, err := sql.Open("pgx", storage)
	require.NoError(t, err)
	t.Cleanup(func() { _ = application.Close() })
	_, err = application.ExecContext(t.Context(), "CREATE TABLE orders (id text)")
	require.NoError(t, err)
	placeOrder := func(id string) *sql.Tx {
		tx, err := application.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), "INSERT INTO orders VALUES ($1)", id)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), statements["enqueue"], []byte(id), nil, nil, nil, nil, nil, nil, nil, nil, nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), statements["notify"])
		require.NoError(t, err)
		return tx
	}

	// The destination polls the queue both before and after the rollback.
	abandoned := placeOrder("abandoned")
	require.NoError(t, placeOrder("first").Commit())
	s.await(t, 1)
	require.NoError(t, abandoned.Rollback())
	require.NoError(t, placeOrder("second").Commit())
	r.await(t, 2, outboxMetric, `status="sent"`)

	require.Equal(t, [][]byte{[]byte("first"), []byte("second")}, distinctBodies(t, s.received()))
	require.Len(t, r.messages(t, "out"), 2)
	require.Equal(t, []string{"first", "second"}, e2e.Rows(t, application, "SELECT id FROM orders ORDER BY id"))
}

// Rules: OB1
func TestClaims_AReplicaStoppedPastItsLeaseCausesADuplicateWithTheSameID(t *testing.T) {
	t.Parallel()
	s, storage := httpSink(t), e2e.Postgres(t).URL
	config := fmt.Sprintf(`destinations: {out: {queue-settings: {lease: 4s}, %s}}`, s.config)
	stopped := startReplica(t, storage, config)
	thaw := s.freeze()
	stopped.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", Payload: []byte("once")})
	s.await(t, 1)
	resume := dbserver.Suspend(t, stopped.Pid())
	thaw()

	other := startReplica(t, storage, config)
	other.await(t, 1, outboxMetric, `status="sent"`)
	resume()
	stopped.await(t, 1, claimsLostMetric, `component="outbox"`)

	got := s.received()
	require.Len(t, got, 2)
	require.Equal(t, [][]byte{[]byte("once")}, distinctBodies(t, got))
	require.Equal(t, []string{"1", "2"}, []string{got[0].headers["x-attempt"], got[1].headers["x-attempt"]})
	require.Equal(t, 1, stopped.count(t, claimsLostMetric))
	require.Zero(t, stopped.count(t, outboxMetric, `status="sent"`))
	require.Zero(t, other.count(t, claimsLostMetric))
	require.Equal(t, 1, other.count(t, "queuebox_outbox_messages_reclaimed_total", `destination="out"`))
}

func TestClaims_ARouterStoppedPastItsLeaseCausesNoDuplicate(t *testing.T) {
	t.Parallel()
	const config = `routers: {events: {queue-settings: {lease: 4s}, routes: [{to: [copies]}]}}`
	storage := e2e.Postgres(t).URL
	network, proxied := proxy.ForURL(t, storage)
	stopped := startReplica(t, proxied, config)

	// The proxy holds the router's completion, and forwards it after the other replica has finished.
	held, released := make(chan struct{}), make(chan struct{})
	hold, release := sync.OnceFunc(func() { close(held) }), sync.OnceFunc(func() { close(released) })
	defer release()
	network.CutAt(proxy.BeforeRequest, func(s proxy.Statement) bool {
		if strings.Contains(s.SQL, "u.action, u.delay_us") { // the settle statement
			hold()
			<-released
		}
		return false
	})
	go func() { // the proxy may also hold the response
		_, _ = stopped.client.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "events", Payload: []byte("once")})
	}()
	eventually(t, "the completion", func() bool {
		select {
		case <-held:
			return true
		default:
			return false
		}
	})
	resume := dbserver.Suspend(t, stopped.Pid())

	other := startReplica(t, storage, config)
	other.await(t, 1, "queuebox_router_messages_total", `status="routed"`)
	release()
	resume()
	stopped.await(t, 1, claimsLostMetric, `component="inbox"`)

	require.Len(t, other.messages(t, "copies"), 1)
	require.Equal(t, 1, stopped.count(t, claimsLostMetric))
	require.Zero(t, stopped.count(t, "queuebox_router_messages_total", `status="routed"`))
	require.Zero(t, other.count(t, claimsLostMetric))
}
