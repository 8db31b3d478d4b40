package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// envWorkerServer, if set to a server address, makes the test binary run workerProcess instead of
// the tests.
const envWorkerServer = "E2E_WORKER_SERVER"

// delivery describes a claimed message. A worker process prints it on standard output for the test
// to read.
type delivery struct {
	ID      string
	Payload string
	Attempt int32
}

// workerProcess claims one message, prints it and blocks until killed. It never renews the lease.
func workerProcess(addr string) int {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	worker, out := queueboxv1.NewWorkerServiceClient(conn), &queueboxv1.ClaimResponse{}
	// Repeat the Claim until it returns a message. One Claim waits only 20 s, but a replica may
	// take 30 s to notice the expiry of a lease that another replica granted (W7).
	for err == nil && len(out.GetMessages()) == 0 {
		out, err = worker.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", LeaseMs: 400, WaitMs: 20_000, WorkerId: fmt.Sprint(os.Getpid())})
	}
	if err != nil || len(out.GetMessages()) != 1 {
		fmt.Fprintln(os.Stderr, "claim:", out, err)
		return 1
	}
	m := out.GetMessages()[0].GetMessage()
	if json.NewEncoder(os.Stdout).Encode(delivery{m.GetMessageId(), string(m.GetPayload()), m.GetAttempt()}) != nil {
		return 1
	}
	<-ctx.Done()
	return 1
}

// killWorkerAfterDelivery starts a worker process and kills it once it has claimed a message.
func killWorkerAfterDelivery(t *testing.T, addr string) delivery {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self)
	cmd.Env = append(os.Environ(), envWorkerServer+"="+addr)
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(stdout).ReadBytes('\n')
	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait(), "the worker must exit by the signal")
	require.NoError(t, err)
	var d delivery
	require.NoError(t, json.Unmarshal(line, &d))
	return d
}

// A message whose workers all crash becomes dead after exactly max_attempts deliveries, which
// unblocks its ordering key.
func TestC18O9APoisonMessageThatKillsItsWorkers(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		var servers []*Server
		for range db.Servers {
			servers = append(servers, db.Start(t, shortLeases))
		}
		c := servers[0].Client(t)
		const most = 3
		poison, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key", MaxAttempts: most, Payload: []byte("poison")})
		require.NoError(t, err)
		next := enqueueOrdered(t, c, "key", "next")
		for attempt := int32(1); attempt <= most; attempt++ {
			d := killWorkerAfterDelivery(t, servers[int(attempt)%len(servers)].Addr)
			require.Equal(t, delivery{poison.GetMessageId(), "poison", attempt}, d)
		}
		dead := waitForState(t, c, poison.GetMessageId(), queueboxv1.MessageState_MESSAGE_STATE_DEAD)
		require.Equal(t, queueboxv1.DeadReason_DEAD_REASON_LEASE_EXPIRED, dead.GetDeadReason())
		require.EqualValues(t, most, dead.GetAttempt())
		require.EqualValues(t, 0, message(t, c, "q", next).GetAttempt(), "the next message must not be delivered earlier")
		got := claimWith(t, servers[len(servers)-1].Client(t), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10, LeaseMs: 60_000}).GetMessages()
		require.Len(t, got, 1, "the key must advance without an operator")
		require.Equal(t, next, got[0].GetMessage().GetMessageId())
	})
}

// When background maintenance dead-letters the first message of an ordering key, the next message
// must reach a waiting Claim request on any replica.
func TestW1APoisonMessageWakesTheWaiterOfItsKey(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := startReplicas(t, db, shortLeases)
		_, err := a.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key", MaxAttempts: 1})
		require.NoError(t, err)
		next := enqueueOrdered(t, a, "key", "next")
		claimOne(t, a, "q", 300*time.Millisecond)
		got := claimSoon(t, b, "q", time.Minute)
		require.Equal(t, next, got.GetMessage().GetMessageId())
	})
}
