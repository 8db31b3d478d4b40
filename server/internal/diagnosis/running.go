package diagnosis

import (
	"cmp"
	"context"
	"slices"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// RunningMessages returns up to size messages that are running, with previews. To get more, pass
// nextToken to [admin.Admin.ListMessages] with a filter for that status.
//
// No index covers leases, so ListMessages must scan the whole backlog to find such messages. For a
// large queue, RunningMessages instead looks for unexpired leases at the front of the queue, as
// [Diagnoser.ExplainQueue] does. It falls back to the full scan if there may be more leases further
// back. It relies on cached message counts to detect that, so with stale counts the result can omit a
// message that is far from the front.
func (dg *Diagnoser) RunningMessages(ctx context.Context, c access.Caller, queue string, size int) (_ []storage.Message, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.Begin(ctx, &c, access.ActListMessages); err != nil {
		return nil, "", err
	}

	q, err := dg.catalog.For(c).Queue(ctx, queue)
	if err != nil {
		return nil, "", err
	}

	r := admin.ListRequest{Queue: queue, Filter: api.Filter{Statuses: []storage.Status{storage.StatusRunning}}, Page: api.Page{Size: size}, IncludePreview: true}
	if st := dg.catalog.Counts.Last(q.ID); st.Live() > sampleRows {
		call, cancel := dg.db.Statement(ctx)
		defer cancel()
		s, err := dg.db.SampleQueue(call, storage.SampleParams{QueueID: q.ID, Rows: frontRows(&st)})
		if err != nil {
			return nil, "", err
		}

		if !s.MoreLeased && int64(len(s.Leased)) >= min(st.Running, int64(size)) {
			if len(s.Leased) == 0 {
				return nil, "", nil
			}
			slices.SortFunc(s.Leased, func(a, b storage.SampledMessage) int { return cmp.Compare(b.Ref.Position, a.Ref.Position) })
			// Some sampled messages may finish before ListMessages reads them, so pass it more ids
			// than fit in a page.
			for _, leased := range s.Leased[:min(len(s.Leased), 4*size)] {
				r.Filter.MessageIDs = append(r.Filter.MessageIDs, wireid.Message(leased.Ref))
			}
		}
	}

	return dg.admin.ListMessages(ctx, c, r)
}

// frontRows returns how many messages to read from the front of a queue to find its leased
// messages, at most sampleRows. It adds a margin to the number of leases in st, because workers may
// have claimed more messages since st was computed.
func frontRows(st *storage.QueueStats) int {
	return int(min(2*(st.Running+st.LeaseExpired)+100, sampleRows))
}
