package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// maxErrorGroups limits the groups that one call returns.
const maxErrorGroups = 1000

// Count counts the messages that match a filter. It uses only the request's Queue, Filter and
// ResumeToken, as do [Admin.ErrorGroups] and [Admin.Export].
func (a *Admin) Count(ctx context.Context, c access.Caller, req BulkRequest) (res BulkResult, err error) {
	return a.read(ctx, c, access.ActCountMessages, req, operation{name: "count"})
}

// read serves one call of a run that changes nothing.
func (a *Admin) read(ctx context.Context, c access.Caller, act access.Action, req BulkRequest, op operation) (res BulkResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, act); err != nil {
		return res, err
	}
	r := &run{Admin: a, op: op, caller: c, req: BulkRequest{Queue: req.Queue, Filter: req.Filter, ResumeToken: req.ResumeToken}}
	export := act == access.ActExportMessages
	if export || req.Filter.ReadsPayloads() {
		defer func() { a.auditBulk(ctx, c, r.req, res, err) }()
	}
	if err := r.open(ctx, &api.Validator{}); err != nil {
		return res, err
	}
	r.filter.Payload = export
	return r.serve(ctx)
}

// ErrorGroup describes the dead letters of one error group.
type ErrorGroup struct {
	storage.ErrorGroup

	Count int64
	// LatestID identifies the message that died last. Latest is when it died, and LatestError is the
	// [storage.Message.ErrorLine] of its error.
	LatestID    string
	Latest      time.Time
	LatestError string
}

// ErrorGroupsResult groups the dead letters that one call visited.
type ErrorGroupsResult struct {
	BulkResult
	// Groups holds up to 1000 groups, largest first. A later call may add to any of them.
	Groups []ErrorGroup
}

// ErrorGroups groups the dead letters that match a filter by task and error.
func (a *Admin) ErrorGroups(ctx context.Context, c access.Caller, req BulkRequest) (res ErrorGroupsResult, err error) {
	index := map[storage.ErrorGroup]int{}
	room := api.MaxResponseBytes(a.cfg.MaxPayloadBytes)
	add := func(m *storage.Message) bool {
		key := m.ErrorGroup()
		i, known := index[key]
		if !known {
			room -= int64(storage.WireOverhead + len(key.Task))
			if len(res.Groups) == maxErrorGroups || room < 0 {
				return false
			}
			i = len(res.Groups)
			index[key] = i
			res.Groups = append(res.Groups, ErrorGroup{ErrorGroup: key})
		}
		g := &res.Groups[i]
		g.Count++
		if !m.FinishTime.Before(g.Latest) {
			g.Latest = m.FinishTime
			g.LatestID = wireid.Message(m.Ref)
			g.LatestError = m.ErrorLine()
		}
		return true
	}
	op := operation{name: "error groups", eligible: []storage.State{storage.StateDead}, visit: add}
	res.BulkResult, err = a.read(ctx, c, access.ActListErrorGroups, req, op)
	slices.SortStableFunc(res.Groups, func(a, b ErrorGroup) int { return cmp.Compare(b.Count, a.Count) })
	return res, err
}

// ExportResult holds the messages that one call exported, oldest first.
type ExportResult struct {
	BulkResult
	Messages []storage.Message
}

// Export returns the messages that match a filter, with all their content. It changes nothing.
func (a *Admin) Export(ctx context.Context, c access.Caller, req BulkRequest) (res ExportResult, err error) {
	room := api.MaxResponseBytes(a.cfg.MaxPayloadBytes)
	add := func(m *storage.Message) bool {
		room -= messageBytes(req.Queue, m)
		for _, attempt := range m.FailedAttempts {
			room -= int64(attemptEnvelopeBytes + len(attempt.WorkerID) + len(attempt.Error))
		}
		if room < 0 && len(res.Messages) > 0 {
			return false
		}
		res.Messages = append(res.Messages, *m)
		return true
	}
	res.BulkResult, err = a.read(ctx, c, access.ActExportMessages, req, operation{name: "export", visit: add})
	return res, err
}

// attemptEnvelopeBytes bounds the encoded size of a failed attempt, apart from its texts.
const attemptEnvelopeBytes = 64
