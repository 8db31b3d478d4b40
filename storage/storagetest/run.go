package storagetest

import (
	"context"
	"reflect"
	"slices"
	"testing"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Run runs the whole suite, with one subtest per storage interface.
func Run(t *testing.T, b Backend) {
	t.Helper()
	t.Run("Lifecycle", func(t *testing.T) { RunLifecycle(t, b) })
	t.Run("Queues", func(t *testing.T) { RunQueues(t, b) })
	t.Run("Messages", func(t *testing.T) { RunMessages(t, b) })
	t.Run("Inspector", func(t *testing.T) { RunInspector(t, b) })
	t.Run("Maintenance", func(t *testing.T) { RunMaintenance(t, b) })
	t.Run("Operator", func(t *testing.T) { RunOperator(t, b) })
	t.Run("Notifier", func(t *testing.T) { RunNotifier(t, b) })
	t.Run("ClientTx", func(t *testing.T) { RunClientTx(t, b) })
}

// RunLifecycle tests [storage.Lifecycle].
func RunLifecycle(t *testing.T, b Backend) {
	t.Helper()
	stageLifecycle.run(t, b)
}

// RunQueues tests [storage.Queues].
func RunQueues(t *testing.T, b Backend) {
	t.Helper()
	stageQueues.run(t, b)
}

// RunMessages tests [storage.Messages]. The backend must also implement GetMessage, ListMessages
// and QueueStats, which the tests use to observe results. The tests call Maintain too, but a no-op
// implementation is enough for them.
func RunMessages(t *testing.T, b Backend) {
	t.Helper()
	stageMessages.run(t, b)
}

// RunInspector tests [storage.Inspector].
func RunInspector(t *testing.T, b Backend) {
	t.Helper()
	stageInspector.run(t, b)
}

// RunMaintenance tests [storage.Maintenance]. The backend must also implement Cancel, which the
// tests use to set up cancelled messages.
func RunMaintenance(t *testing.T, b Backend) {
	t.Helper()
	stageMaintenance.run(t, b)
}

// RunOperator tests [storage.Operator] and [storage.Batches].
func RunOperator(t *testing.T, b Backend) {
	t.Helper()
	stageOperator.run(t, b)
}

// RunNotifier tests [storage.Notifier]. Without Capabilities.Notifications, it checks that
// Notify does nothing and Listen returns ErrNotSupported.
func RunNotifier(t *testing.T, b Backend) {
	t.Helper()
	stageNotifier.run(t, b)
}

// RunClientTx tests [storage.ClientTx]. If [Instance.ClientTx] is nil, it skips the tests that
// need a client transaction.
func RunClientTx(t *testing.T, b Backend) {
	t.Helper()
	stageClientTx.run(t, b)
}

// RunOffline runs the tests that send no statement, on a store that may be connected to a fake
// server. [Run] includes them. Use RunOffline for an engine that is rarely available.
func RunOffline(t *testing.T, store storage.Store) {
	t.Helper()
	e := &env{
		fixture: &fixture{caps: store.Capabilities()},
		store:   store,
		replica: store,
		queue:   storage.Queue{Name: "queue-1"},
	}
	for _, sec := range suite() {
		for _, g := range sec.groups {
			for _, tc := range g.tests {
				if tc.offline {
					t.Run(tc.name, func(t *testing.T) { tc.run(t, e) })
				}
			}
		}
	}
}

// stage is the part of the suite that tests one storage interface. Stages are numbered in the order
// in which a new backend implements the interfaces.
type stage int

const (
	stageLifecycle stage = iota
	stageQueues
	stageMessages
	stageInspector
	stageMaintenance
	stageOperator
	stageNotifier
	stageClientTx
)

var stageInterfaces = []reflect.Type{
	stageLifecycle:   reflect.TypeFor[storage.Lifecycle](),
	stageQueues:      reflect.TypeFor[storage.Queues](),
	stageMessages:    reflect.TypeFor[storage.Messages](),
	stageInspector:   reflect.TypeFor[storage.Inspector](),
	stageMaintenance: reflect.TypeFor[storage.Maintenance](),
	stageOperator:    reflect.TypeFor[storage.Operator](),
	stageNotifier:    reflect.TypeFor[storage.Notifier](),
	stageClientTx:    reflect.TypeFor[storage.ClientTx](),
}

// stageOf returns the first stage whose tests may call op.
func stageOf(op storeop.Op) stage {
	switch op {
	case storeop.GetMessage, storeop.ListMessages, storeop.QueueStats, storeop.Maintain:
		return stageMessages
	case storeop.Cancel:
		return stageMaintenance
	case storeop.GetBatch, storeop.DecideBatch:
		return stageOperator
	default:
	}
	return stage(slices.IndexFunc(stageInterfaces, func(iface reflect.Type) bool {
		_, ok := iface.MethodByName(op.String())
		return ok
	}))
}

// restrict wraps store so that the test fails if it calls a method that belongs to a later stage
// than s. This keeps each stage runnable on a partly implemented backend.
func (s stage) restrict(t *testing.T, store storage.Store) storage.Store {
	t.Helper()
	return intercept.Wrap(store, func(_ context.Context, op storeop.Op, call func() error) error {
		if needed := stageOf(op); needed > s {
			t.Errorf("%s calls %s; set its stage to stage%s", t.Name(), op, stageInterfaces[needed].Name())
		}
		return call()
	})
}

func (s stage) run(t *testing.T, b Backend) {
	t.Helper()
	t.Run("settable_clock", func(t *testing.T) { s.runOn(t, b, settable) })
	t.Run("real_clock", func(t *testing.T) { s.runOn(t, b, realClock) })
}

func (s stage) runOn(t *testing.T, b Backend, c clock) {
	t.Helper()
	for _, sec := range s.sections(c) {
		t.Run(sec.name, func(t *testing.T) {
			f := newFixture(t, b, c == settable)
			for _, g := range sec.groups {
				t.Run(g.name, func(t *testing.T) { f.runGroup(t, s, g) })
			}
		})
	}
}

func (f *fixture) runGroup(t *testing.T, s stage, g group) {
	t.Helper()
	f.skipWithout(t, g.needs)
	for _, tc := range g.tests {
		t.Run(tc.name, func(t *testing.T) {
			f.skipWithout(t, tc.needs)
			if tc.slow {
				need.Slow(t, "storage load test")
			}
			if tc.clocks == bothClocks && !f.settable() {
				need.Slow(t, "repeats a settable-clock test on the real clock")
			}
			tc.run(t, f.env(t, s))
		})
	}
}

func (f *fixture) skipWithout(t *testing.T, c *capability) {
	t.Helper()
	if c != nil && !c.present(f) {
		t.Skipf("%s does not have %s", f.caps.Name, c.name)
	}
}
