package relay

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

const (
	// reportLag is how long a replica's new configuration may be unknown to the other replicas.
	reportLag = 2 * time.Second
	// offerDelay gives the other replicas time to find a released message.
	offerDelay = time.Second
	// A mismatch is reported until no message has been passed on for mismatchLasts. It is a problem
	// once it has lasted longer than longRollout.
	mismatchLasts, longRollout = 2 * time.Minute, time.Hour
)

// offer returns s, unless s dead-letters m for a reason that another configuration may not have. The
// message is then released until every version of the stage that is running has refused it (RL8).
// Workers name their version in their user agent, and the checkpoint lists those that have refused.
func (w *worker) offer(ctx context.Context, m *storage.Message, s broker.Settlement) broker.Settlement {
	if s.ReasonCode != CodeNoRoute && s.ReasonCode != CodeExpressionFailed && s.ReasonCode != CodeInvalidAddress {
		return s
	}
	began := w.relay.now()
	running, err := w.relay.diagnoser.UserAgents(ctx, w.caller(), w.queue)
	refused, awaited := []string{w.agent}, false
	for _, agent := range running {
		switch {
		case agent == w.agent:
		case slices.Contains(strings.Fields(string(m.Checkpoint)), agent):
			refused = append(refused, agent)
		default:
			awaited = true
		}
	}
	release := broker.Settlement{
		Action: storage.ActionRelease, Delay: offerDelay, Checkpoint: storage.Checkpoint{Data: []byte(strings.Join(refused, " ")), HasData: true},
	}
	switch age := m.ClaimTime.Sub(m.CreateTime).Abs() + w.relay.now().Sub(began); {
	case err != nil:
		w.failed(ctx, "cannot compare the replicas' configurations", err)
	case awaited:
		w.reportMismatch()
		// This replica may win every race for the end of a delay. Without any delays, the replicas that
		// have refused the message would pass it around at full speed.
		if len(m.Checkpoint) == 0 || rand.IntN(2) == 0 { //nolint:gosec // not a secret
			release.Delay = 0
			release.Elsewhere = true
		}
	case age < reportLag:
		release.Delay = reportLag - age
	default:
		return s
	}
	return release
}

func (w *worker) reportMismatch() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.relay.now()
	if now.Sub(w.lastMismatch) > mismatchLasts {
		w.firstMismatch = now
	}
	w.lastMismatch = now
	w.raise(fault.Fault{
		Cause: api.CauseConfigMismatch, Lasts: mismatchLasts, Notice: now.Sub(w.firstMismatch) < longRollout,
		Description: fmt.Sprintf("The replicas have different configurations of the %s %q, and pass on the messages that they cannot handle. "+
			"Give them all the same file.", w.kind, w.name),
	})
}
