package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/storage"
)

const defaultListedGroups, maxListedGroups = 20, 100

// Group holds a group's message counts and the limits in effect for it.
type Group struct {
	storage.GroupStats

	Limit storage.GroupLimit
}

// groupCache holds the largest groups by queue id. The slices are shared and must not be modified.
type groupCache = costcache.Cache[int64, []storage.GroupStats]

func newGroupCache(e *env) *groupCache {
	load := func(ctx context.Context, id int64) (groups []storage.GroupStats, rows int64, err error) {
		ctx, cancel := context.WithTimeout(ctx, counts.Timeout)
		defer cancel()
		defer context.AfterFunc(e.life, cancel)() //nolint:contextcheck // a shared count ends with the broker
		if groups, err = e.cfg.Store.LargestGroups(ctx, id, maxListedGroups); err != nil {
			return nil, 0, err
		}
		if len(groups) == maxListedGroups {
			rows, err = e.counts.Size(ctx, id) // the query also read the groups that it did not return
			return groups, rows, err
		}
		for _, g := range groups {
			rows += g.Admitted + g.Waiting + g.Callbacks
		}
		return groups, rows, nil
	}
	return &groupCache{Load: load, MinTTL: time.Second / 2, Now: e.now, Recovered: e.recovered}
}

// ListGroups returns up to limit groups of a queue, those with the most unfinished members first.
// limit is at most 100, and zero means 20. The counts are cached for half a second, or longer for a
// large queue.
func (in *Inspector) ListGroups(ctx context.Context, c Caller, queue string, limit int) (_ []Group, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actListGroups); err != nil {
		return nil, err
	}
	if limit < 0 || limit > maxListedGroups {
		return nil, InvalidField(ReasonInvalidArgument, "max_groups", "is %d; it must be between 0 (which means %d) and %d", limit, defaultListedGroups, maxListedGroups)
	}
	q, err := in.resolver(c).queue(ctx, queue)
	if err != nil {
		return nil, err
	}
	groups, err := in.largestGroups(ctx, &q, false)
	return groups[:min(len(groups), cmp.Or(limit, defaultListedGroups))], err
}

// largestGroups returns a recent count of the largest groups of q. If noneOK is set, it returns no
// groups instead of waiting for a slow first count.
func (in *Inspector) largestGroups(ctx context.Context, q *storage.Queue, noneOK bool) ([]Group, error) {
	stats, err := in.groups.Get(ctx, q.ID, noneOK)
	groups, limitOf := make([]Group, len(stats)), q.GroupLimits()
	for i, s := range stats {
		groups[i] = Group{s, limitOf(s.Name)}
	}
	return groups, err
}

func limitsGroups(s *storage.QueueSettings) bool {
	return s.PerGroup != storage.GroupLimit{} || s.GroupOverrides != ""
}

// mayHaveKeys reports whether q may have messages with an ordering key or a group.
func (e *env) mayHaveKeys(q *storage.Queue) bool {
	return limitsGroups(&q.QueueSettings) || e.keyed.Has(q.ID)
}

func groupText(name string) string {
	if name == "" {
		return "the default group"
	}
	return fmt.Sprintf("group %q", name)
}

// explainGroups reports the largest group that holds back members, and the largest one for which
// callbacks wait. Both are normal, unless a group holds callbacks without having a member.
func (d *diagnosis) explainGroups() {
	if i := slices.IndexFunc(d.groups, func(g Group) bool { return g.Waiting > 0 }); i >= 0 {
		g, limits := &d.groups[i], []string(nil)
		if g.Limit.MaxInFlight > 0 {
			limits = append(limits, fmt.Sprintf("%d in flight", g.Limit.MaxInFlight))
		}
		if g.Limit.MaxClaimsPerSecond > 0 {
			limits = append(limits, fmt.Sprintf("%v claims per second", g.Limit.MaxClaimsPerSecond))
		}
		d.add(QueueFinding{Cause: CauseGroupLimit, Command: d.command("groups")}, "The queue has %s waiting for a slot in %s, which is limited to %s.",
			english.Plural(int(g.Waiting), "message", ""), groupText(g.Name), cmp.Or(english.WordSeries(limits, "and"), "10000 in flight"))
	}
	awaited := func(members bool) (*Group, string) {
		i := slices.IndexFunc(d.groups, func(g Group) bool { return g.Callbacks > 0 && (g.Admitted+g.Waiting > 0) == members })
		if i < 0 {
			return nil, ""
		}
		g := &d.groups[i]
		return g, fmt.Sprintf("The queue has %s waiting for group %q", english.Plural(int(g.Callbacks), "callback", ""), g.Name)
	}
	if g, text := awaited(false); g != nil {
		d.add(QueueFinding{Cause: CauseWaitingForGroup, Problem: true, Command: d.command("redrive --group-key=" + shellQuote(g.Name))},
			"%s, which has no unfinished member. With hold_on_dead, redrive or purge the group's dead members.", text)
	}
	if g, text := awaited(true); g != nil {
		d.add(QueueFinding{Cause: CauseWaitingForGroup, Command: d.command("groups")},
			"%s, which has %s.", text, english.Plural(int(g.Admitted+g.Waiting), "unfinished member", ""))
	}
}
