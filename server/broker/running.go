package broker

import (
	"cmp"
	"context"
	"slices"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// RunningMessages returns up to size messages that are in the processing state. To get more, pass
// nextToken to [Inspector.ListMessages] with a filter for that state.
//
// No index covers leases, so ListMessages must scan the whole backlog to find such messages. For a
// large queue, RunningMessages instead looks for unexpired leases at the front of the queue, as
// [Inspector.ExplainQueue] does. It falls back to the full scan in two cases:
//   - There may be more leases further back.
//   - A lease has expired. Its message is still in the processing state and must be listed.
//
// RunningMessages relies on cached message counts to detect these cases. If the counts are stale,
// the result can omit a message that is far from the front or whose lease has just expired.
func (in *Inspector) RunningMessages(ctx context.Context, c Caller, queue string, size int) (_ []storage.Message, nextToken string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actListMessages); err != nil {
		return nil, "", err
	}
	q, err := in.resolver(c).queue(ctx, queue)
	if err != nil {
		return nil, "", err
	}
	r := ListRequest{Queue: queue, Filter: Filter{States: []storage.State{storage.StateProcessing}}, Page: Page{Size: size}}
	if st := in.counts.Last(q.ID); st.Live() > sampleRows && st.LeaseExpired == 0 {
		call, cancel := in.statement(ctx)
		defer cancel()
		s, err := in.store.SampleQueue(call, storage.SampleParams{QueueID: q.ID, Rows: frontRows(&st)})
		if err != nil {
			return nil, "", err
		}
		if !s.MoreLeased && int64(len(s.Leased)) >= min(st.Leased, int64(size)) {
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
	return in.ListMessages(ctx, c, r)
}
