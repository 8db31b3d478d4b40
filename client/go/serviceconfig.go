package queuebox

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"
)

// serviceConfig is the gRPC retry policy. A test checks it against the copy in
// docs/internals/write-a-client.md.
//
// Unary worker RPCs are idempotent (S5, C14), so gRPC retries them on UNAVAILABLE. For producer
// RPCs, gRPC waits for a connection but does not retry, because retrying an enqueue without an
// idempotency key could create a duplicate. The produce function retries a producer RPC when that
// is safe.
const serviceConfig = `{
  "methodConfig": [
    {
      "name": [
        {"service": "queuebox.v1.WorkerService", "method": "Claim"},
        {"service": "queuebox.v1.WorkerService", "method": "Renew"},
        {"service": "queuebox.v1.WorkerService", "method": "BatchRenew"},
        {"service": "queuebox.v1.WorkerService", "method": "Complete"},
        {"service": "queuebox.v1.WorkerService", "method": "Retry"},
        {"service": "queuebox.v1.WorkerService", "method": "DeadLetter"},
        {"service": "queuebox.v1.WorkerService", "method": "Release"},
        {"service": "queuebox.v1.WorkerService", "method": "BatchSettle"}
      ],
      "waitForReady": true,
      "retryPolicy": {
        "maxAttempts": 3,
        "initialBackoff": "0.05s",
        "maxBackoff": "0.5s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"]
      }
    },
    {
      "name": [
        {"service": "queuebox.v1.ProducerService", "method": "Enqueue"},
        {"service": "queuebox.v1.ProducerService", "method": "BatchEnqueue"},
        {"service": "queuebox.v1.ProducerService", "method": "Cancel"},
        {"service": "queuebox.v1.ProducerService", "method": "WaitMessage"},
        {"service": "queuebox.v1.ProducerService", "method": "GetBatch"},
        {"service": "queuebox.v1.ProducerService", "method": "CancelBatch"},
        {"service": "queuebox.v1.ProducerService", "method": "AcceptBatchFailures"},
        {"service": "queuebox.v1.ProducerService", "method": "DeclareQueue"}
      ],
      "waitForReady": true,
      "timeout": "30s"
    }
  ]
}`

// connectParams caps the reconnect backoff at 2 s. With gRPC's default cap of two minutes, leases
// could expire while the client waited to reconnect.
func connectParams() grpc.ConnectParams {
	return grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
		MinConnectTimeout: 5 * time.Second,
	}
}

// keepaliveParams detects a silent host within 15 s. A renewed default lease has about 20 s left, so
// it can still be renewed through another replica.
func keepaliveParams() keepalive.ClientParameters {
	return keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}
}
