package console

import (
	"context"
	"fmt"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
)

// revokePage is the number of claims that one call of revokeClaims revokes, each in its own
// transaction.
const revokePage = 200

// revokeToken is the state of a run of revokeClaims.
type revokeToken struct {
	// newest is the claim time, in Unix microseconds, of the newest claim that the dry run saw.
	newest         int64
	count, skipped int64
	page           string
}

func (t revokeToken) String() string {
	return fmt.Sprintf("%d %d %d %q", t.newest, t.count, t.skipped, t.page)
}

// revokeClaims is one call of a run that revokes claims, which the API does only one at a time. It
// leaves alone the claims that workers have made since the dry run.
func revokeClaims(ctx context.Context, c *console, caller access.Caller, r admin.BulkRequest) (res admin.BulkResult, err error) {
	var t revokeToken
	if r.ResumeToken != "" || !r.DryRun {
		_, err = fmt.Sscanf(r.ResumeToken, "%d %d %d %q", &t.newest, &t.count, &t.skipped, &t.page)
		if err != nil {
			return res, api.InvalidField(api.ReasonInvalidArgument, "resume", "is missing or malformed; use the token of a dry run")
		}
	}

	list := admin.ListRequest{Queue: r.Queue, Filter: r.Filter, Page: api.Page{Size: revokePage, Token: t.page}, IncludePreview: r.DryRun}
	ms, next, err := c.Admin.ListMessages(ctx, caller, list)
	if err != nil {
		return res, err
	}

	for i := range ms {
		m := &ms[i]
		switch {
		case r.DryRun:
			t.newest = max(t.newest, m.ClaimTime.UnixMicro())
			t.count++
		case m.ClaimTime.UnixMicro() <= t.newest:
			_, err = c.Broker.RevokeClaim(ctx, caller, r.Queue, wireid.Message(m.Ref), m.ClaimTime, false)
			if err == nil {
				t.count++
			} else if reason := api.AsError(err).Reason; reason == api.ReasonMessageState || reason == api.ReasonMessageNotFound {
				t.skipped++
			} else {
				return t.result(), err
			}
		}
	}

	t.page = next
	res = t.result()
	res.More = next != ""
	switch {
	case r.DryRun:
		res.Report.Sample = ms[:min(len(ms), sampleSize)]
	case res.More:
		res.Report.FractionDone = float64(t.count+t.skipped) / float64(r.MaxMessages)
	default:
		res.Report.FractionDone = 1
	}
	if r.DryRun && !res.More {
		res.ResumeToken = revokeToken{newest: t.newest}.String()
	}
	return res, nil
}

func (t revokeToken) result() admin.BulkResult {
	res := admin.BulkResult{ResumeToken: t.String(), Report: admin.Report{Count: t.count}}
	if t.skipped > 0 {
		res.Report.Skipped = []admin.Skipped{{Reason: admin.SkipChanged, Count: t.skipped}}
	}
	return res
}
