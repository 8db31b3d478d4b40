package broker

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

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
func (in *Inspector) System(ctx context.Context, c Caller) (s System, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actListWorkers); err != nil {
		return s, err
	}
	s.Version, s.Database = in.cfg.Version, in.cfg.Store.Capabilities()
	if warning := in.guard.diskWarning(); warning != "" {
		s.Warnings = append(s.Warnings, warning)
	}
	for _, f := range in.jobs.Failures() {
		switch {
		case f.Queue == "":
			s.Warnings = append(s.Warnings, fmt.Sprintf("maintenance task %q is failing; the server log has the cause", f.Name))
		case in.permits(&c, f.Queue):
			s.Warnings = append(s.Warnings, fmt.Sprintf("maintenance task %q failed recently on queue %q; the server log has the cause", f.Name, f.Queue))
		}
	}
	slices.Sort(s.Warnings)

	probe, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var remote presence.View
	if in.clock.fill(probe, &s.Now) == nil {
		if remote, err = in.remoteWorkers.get(ctx, struct{}{}); err != nil {
			s.Warnings = append(s.Warnings, "cannot list the other replicas: "+AsError(err).Message)
		}
	}
	view := in.workers.WithLocal(remote, "")
	s.Warnings = append(s.Warnings, view.Warnings...)
	addresses, queues := map[string]map[string]bool{in.cfg.Replica: {}}, map[string]map[string]bool{in.cfg.Replica: {}}
	for queue, activity := range view.Queues {
		if !in.permits(&c, queue) {
			continue
		}
		for _, a := range activity {
			if addresses[a.Replica] == nil {
				addresses[a.Replica], queues[a.Replica] = map[string]bool{}, map[string]bool{}
			}
			addresses[a.Replica][a.Address], queues[a.Replica][queue] = true, true
		}
	}
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(addresses)), func(name string) bool { return name == in.cfg.Replica })
	for _, name := range slices.Insert(others, 0, in.cfg.Replica) {
		s.Replicas = append(s.Replicas, ReplicaInfo{name, len(addresses[name]), len(queues[name])})
	}
	return s, nil
}
