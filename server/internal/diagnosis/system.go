package diagnosis

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/storage"
)

// System describes this replica, its database and the other replicas.
type System struct {
	Version  string
	Database storage.Capabilities
	// Replicas starts with this replica. Another replica is listed only while it serves a worker
	// that the caller may observe, because replicas do not otherwise register in the database.
	Replicas []ReplicaInfo
	// Warnings lists failing maintenance jobs and other problems that do not affect readiness.
	Warnings []string
	// Now is the database time, or zero if the database did not respond within a second.
	Now time.Time
}

// ReplicaInfo counts the worker connections of one replica and the queues that they use.
type ReplicaInfo struct {
	Name                string
	Connections, Queues int
}

// System describes the installation. It succeeds even if the database is unavailable. It may wait
// about 2 seconds for the other replicas to report their workers.
func (dg *Diagnoser) System(ctx context.Context, c access.Caller) (s System, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.BeginUnscoped(ctx, &c, access.ActListWorkers); err != nil {
		return s, err
	}

	s.Version = dg.cfg.Version
	s.Database = dg.db.Capabilities()
	if warning := dg.db.DiskWarning(); warning != "" {
		s.Warnings = append(s.Warnings, warning)
	}

	shared := dg.shared.Peek(struct{}{}).Value // the database may not answer
	faults := dg.currentFaults(&shared)[""]
	for i := range faults {
		if f := &faults[i]; f.Cause == api.CauseStorageFailing {
			s.Warnings = append(s.Warnings, f.Description+" "+reportedBy(f))
		}
	}

	for _, f := range dg.broker.Jobs.Failures() {
		switch {
		case f.Queue == "":
			s.Warnings = append(s.Warnings, fmt.Sprintf("maintenance task %q is failing; the server log has the cause", f.Name))
		case dg.access.Permits(&c, f.Queue):
			s.Warnings = append(s.Warnings, fmt.Sprintf("maintenance task %q failed recently on queue %q; the server log has the cause", f.Name, f.Queue))
		}
	}
	slices.Sort(s.Warnings)

	probe, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var remote presence.View
	if dg.db.Clock.Fill(probe, &s.Now) == nil {
		if remote, err = dg.remoteWorkers.Get(ctx, struct{}{}); err != nil {
			s.Warnings = append(s.Warnings, "cannot list the other replicas: "+api.AsError(err).Message)
		}
	}
	view := dg.broker.Workers.WithLocal(remote, "")
	s.Warnings = append(s.Warnings, view.Warnings...)

	addresses, queues := map[string]map[string]bool{dg.cfg.Replica: {}}, map[string]map[string]bool{dg.cfg.Replica: {}}
	for queue, activity := range view.Queues {
		if !dg.access.Permits(&c, queue) {
			continue
		}
		for _, a := range activity {
			if addresses[a.Replica] == nil {
				addresses[a.Replica] = map[string]bool{}
				queues[a.Replica] = map[string]bool{}
			}
			addresses[a.Replica][a.Address] = true
			queues[a.Replica][queue] = true
		}
	}

	others := slices.DeleteFunc(slices.Sorted(maps.Keys(addresses)), func(name string) bool { return name == dg.cfg.Replica })
	for _, name := range slices.Insert(others, 0, dg.cfg.Replica) {
		s.Replicas = append(s.Replicas, ReplicaInfo{name, len(addresses[name]), len(queues[name])})
	}
	return s, nil
}
