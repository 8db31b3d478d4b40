package ops

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type whoamiCmd struct{ connection }

// Run describes the caller.
func (c *whoamiCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		me, err := call(ctx, s, s.admin.WhoAmI, &queueboxv1.WhoAmIRequest{})
		if err != nil {
			return err
		}
		if s.json {
			return s.print(me)
		}

		var limits []string
		limit := func(n float64, unit string) {
			if n > 0 {
				limits = append(limits, humanize.Commaf(n)+" "+unit)
			}
		}
		l := me.GetLimits()
		limit(l.GetRate(), "calls per second")
		limit(float64(l.GetWaiters()), "waiting calls")
		limit(float64(l.GetStreams()), "streams")
		limit(float64(l.GetQueues()), "queues")
		limit(float64(l.GetMessages()), "messages")

		return s.printFields(
			[2]string{"principal", cmp.Or(me.GetPrincipal(), "none; the server does not authenticate callers")},
			[2]string{"credential", me.GetCredentialId()},
			[2]string{"expires", formatTime(me.GetExpireTime(), time.Now())},
			[2]string{"grants", cmp.Or(strings.Join(me.GetGrants(), ", "), "none")},
			[2]string{"limits", cmp.Or(strings.Join(limits, ", "), "none")},
		)
	})
}
