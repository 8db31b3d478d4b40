package sdk

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// A defect breaks the Go driver by changing what enters and leaves its process. It acts before the
// scenario's proxies, so the scenario cannot tell it from a bug in the SDK.
type defect struct {
	failure string // part of the message of the assertion that must fail
	command func(obj)
	output  func(*output)
	wire    hook
	signals func([]string)
	env     []string
}

// wrap returns the address that a driver with this defect connects to.
func (d defect) wrap(s *scenario) string {
	if d.wire == nil {
		return s.network.Addr()
	}
	p := startProxy(s.t, dial(s.t, s.network.Addr()).Conn)
	p.intercept(d.wire)
	return p.address
}

// TestBrokenDriver_Torture checks that each scenario detects its defect, and with the intended assertion.
// TestConformance shows that the same driver passes without the defect.
//
//nolint:tparallel // other tests would delay the renewals of short leases
func TestBrokenDriver_Torture(t *testing.T) {
	requireSDK(t, "go")
	need.FullSize(t, "repeats every scenario with a defect")
	variants := buildDrivers(t, "go")
	shared := startSharedServers(t)
	for _, c := range scenarios {
		t.Run(c.name, func(t *testing.T) {
			s := newScenario(t, c.mode, shared, variants...)
			s.defect = c.defect(s)
			failure := firstFailure(s, c.run)
			require.NotEmpty(t, failure, "the scenario passed with a broken driver")
			require.Contains(t, failure, s.defect.failure, "the scenario failed on another assertion")
		})
	}
}

// failureRecorder receives a failed assertion in place of testing.T.
type failureRecorder struct{ text *string }

func (r failureRecorder) Errorf(format string, args ...any) { *r.text = fmt.Sprintf(format, args...) }

func (r failureRecorder) FailNow() { panic(r) }

func firstFailure(s *scenario, run func(*scenario)) (text string) {
	recorder := failureRecorder{&text}
	s.Assertions = require.New(recorder)
	defer func() {
		if v := recover(); v != nil && v != recorder {
			panic(v)
		}
	}()
	run(s)
	return ""
}

// each returns a hook that calls change for every message of type T.
func each[T any](change func(T)) hook {
	return func(f frame) error {
		for _, m := range find[T](f) {
			change(m)
		}
		return nil
	}
}

// dropRenewals returns a hook that discards renewals while broken returns true.
func dropRenewals(broken func() bool) hook {
	return func(f frame) error {
		if broken() && len(renewals(f)) > 0 {
			return errDrop
		}
		return nil
	}
}

// stubs returns a client whose calls the scenario attributes to the driver.
func (s *scenario) stubs() pb.WorkerServiceClient { return dial(s.t, s.proxy.address) }

// retryInstead returns a hook that sends Retry ahead of each settlement of type T, which the
// server then refuses.
func retryInstead[T claimRef](s *scenario) hook {
	stubs := s.stubs()
	return each(func(m T) {
		_, _ = stubs.Retry(s.t.Context(), &pb.RetryRequest{Queue: s.queue, MessageId: m.GetMessageId(), ClaimToken: m.GetClaimToken()})
	})
}

// deadLetterInstead is like retryInstead, but sends DeadLetter.
func deadLetterInstead[T claimRef](s *scenario) hook {
	stubs := s.stubs()
	return each(func(m T) {
		_, _ = stubs.DeadLetter(s.t.Context(), &pb.DeadLetterRequest{Queue: s.queue, MessageId: m.GetMessageId(), ClaimToken: m.GetClaimToken()})
	})
}

// completeOnReturn returns an output hook that sends Complete whenever a handler returns.
func completeOnReturn(s *scenario) func(*output) {
	stubs := s.stubs()
	return func(o *output) {
		if o.Event == "finished" {
			_, _ = stubs.Complete(s.t.Context(), &pb.CompleteRequest{Queue: s.queue, MessageId: o.ID, ClaimToken: s.firstToken(o.ID)})
		}
	}
}

// onSuccess returns an output hook that changes each successful response.
func onSuccess(change func(*result)) func(*output) {
	return func(o *output) {
		if o.OK != nil {
			change(o.OK)
		}
	}
}
