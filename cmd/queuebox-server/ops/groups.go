package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// defaultGroup is displayed as the name of the group of the messages that have no key.
const defaultGroup = "(default)"

type groupsCmd struct {
	List   groupsListCmd   `cmd:"" default:"withargs" help:"List a queue's largest groups."`
	Pause  groupsPauseCmd  `cmd:"" help:"Stop delivering a group's messages. Workers can still finish the messages that they hold."`
	Resume groupsResumeCmd `cmd:"" help:"Resume a paused group."`
}

type groupsListCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	Limit int32  `default:"20" placeholder:"N" help:"Number of groups to list, at most 100."`
	connection
}

func (*groupsListCmd) Help() string {
	return "A group's limit is a number of slots, and a message needs a slot before a worker can claim it. ADMITTED " +
		"counts the messages that hold a slot. WAITING counts the messages that are due but have no slot yet."
}

// Run lists the queue's largest groups.
func (c *groupsListCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.ListGroups, &queueboxv1.ListGroupsRequest{Queue: c.Queue, MaxGroups: c.Limit})
		if err != nil {
			return queueError(c.Queue, err)
		}
		t := newTable(s.Stdout, "GROUP", "ADMITTED", "WAITING", "MAX IN FLIGHT", "MAX CLAIMS", "PAUSED")
		for _, g := range resp.GetGroups() {
			if !s.json {
				t.add(cmp.Or(g.GetGroupKey(), defaultGroup), count(g.GetAdmittedCount()), count(g.GetWaitingCount()),
					limit(g.GetLimit().GetMaxInFlight()), rate(g.GetLimit().GetMaxClaimsPerSecond()), yesOrNo(g.GetLimit().GetPaused()))
			} else if err := s.print(g); err != nil {
				return err
			}
		}
		if s.json {
			return nil
		}
		return t.flush()
	})
}

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// groupArgs selects one group.
type groupArgs struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	Group string `arg:"" help:"Group name, or '' for the default group."`
	connection
}

type groupsPauseCmd struct{ groupArgs }

// Run pauses a group.
func (c *groupsPauseCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		q, err := c.setPaused(ctx, s, true)
		return c.report(s, "is paused; existing claims can still be settled", q, err)
	})
}

type groupsResumeCmd struct{ groupArgs }

// Run resumes a group. It says so if the group was not paused, because the name may be misspelled.
func (c *groupsResumeCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.GetQueue, &queueboxv1.GetQueueRequest{Queue: c.Queue})
		if !resp.GetQueue().GetGroupOverrides()[c.Group].GetPaused() {
			return c.report(s, "was not paused", resp.GetQueue(), err)
		}
		q, err := c.setPaused(ctx, s, false)
		return c.report(s, "is active", q, err)
	})
}

func (c *groupArgs) setPaused(ctx context.Context, s *session, paused bool) (*queueboxv1.Queue, error) {
	req := &queueboxv1.UpdateQueueRequest{Queue: &queueboxv1.Queue{
		Queue:  c.Queue,
		Owners: map[string]queueboxv1.SettingOwner{"group_overrides": queueboxv1.SettingOwner_SETTING_OWNER_OPERATOR},
	}}
	return s.updateOverrides(ctx, req, func(current overrides) overrides {
		return withPause(current, c.Group, paused)
	})
}

func (c *groupArgs) report(s *session, outcome string, q *queueboxv1.Queue, err error) error {
	return s.reportChange(c.Queue, fmt.Sprintf("group %s %s", escape(cmp.Or(c.Group, defaultGroup)), outcome), q, err)
}

// overrides holds the limits of groups by name.
type overrides = map[string]*queueboxv1.GroupLimit

// updateOverrides sends req with the overrides that edit derives from the current ones. The API
// replaces all overrides at once, so it starts again if the queue changes in between.
func (s *session) updateOverrides(ctx context.Context, req *queueboxv1.UpdateQueueRequest, edit func(overrides) overrides) (*queueboxv1.Queue, error) {
	etag := req.GetQueue().GetEtag()
	for {
		current, err := call(ctx, s, s.admin.GetQueue, &queueboxv1.GetQueueRequest{Queue: req.GetQueue().GetQueue()})
		if err != nil {
			return nil, err
		}
		next := proto.CloneOf(req)
		next.Queue.Etag = cmp.Or(etag, current.GetQueue().GetEtag())
		next.Queue.GroupOverrides = edit(current.GetQueue().GetGroupOverrides())
		resp, err := call(ctx, s, s.admin.UpdateQueue, next)
		e, failed := errors.AsType[*rpcError](err)
		if !failed || e.reason != "ETAG_MISMATCH" || etag != "" {
			return resp.GetQueue(), err
		}
	}
}

// withPause returns a copy of all in which a group is paused or not.
func withPause(all overrides, group string, paused bool) overrides {
	edited := overrides{}
	maps.Copy(edited, all)
	edited[group] = &queueboxv1.GroupLimit{
		MaxInFlight:        all[group].GetMaxInFlight(),
		MaxClaimsPerSecond: all[group].GetMaxClaimsPerSecond(),
		Paused:             paused,
	}
	if !paused && !hasLimit(edited[group]) {
		delete(edited, group)
	}
	return edited
}

// withLimits returns current with new limits for the groups in limits, or without any limit if limits
// is empty. Every group keeps its pause.
func withLimits(current, limits overrides) overrides {
	edited := overrides{}
	if len(limits) > 0 {
		maps.Copy(edited, current)
	}
	maps.Copy(edited, limits)
	maps.DeleteFunc(edited, func(_ string, limit *queueboxv1.GroupLimit) bool { return !hasLimit(limit) })
	for group, limit := range current {
		if limit.GetPaused() {
			edited = withPause(edited, group, true)
		}
	}
	return edited
}

func hasLimit(l *queueboxv1.GroupLimit) bool {
	return l.GetMaxInFlight() != 0 || l.GetMaxClaimsPerSecond() != 0
}

// parseOverrides parses the values of --group-override. A group's name may contain "=".
func parseOverrides(values []string) (overrides, error) {
	all := overrides{}
	if slices.Equal(values, []string{"none"}) {
		return all, nil
	}
	for _, value := range values {
		i := strings.LastIndexByte(value, '=')
		inFlight, claims, _ := strings.Cut(value[i+1:], ",")
		n, errN := strconv.ParseInt(inFlight, 10, 32)
		r, errR := strconv.ParseFloat(cmp.Or(claims, "0"), 64)
		if i < 0 || errors.Join(errN, errR) != nil {
			return nil, UsageError{fmt.Errorf("--group-override: %q is not GROUP=N or GROUP=N,RATE, such as acme=50", value)}
		}
		all[value[:i]] = &queueboxv1.GroupLimit{MaxInFlight: int32(n), MaxClaimsPerSecond: r}
	}
	return all, nil
}

// formatOverrides formats the limits among all in the syntax of --group-override.
func formatOverrides(all overrides) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].GetPaused() && !hasLimit(all[name]) {
			continue
		}
		text := fmt.Sprintf("%s=%d", name, all[name].GetMaxInFlight())
		if r := all[name].GetMaxClaimsPerSecond(); r != 0 {
			text += fmt.Sprint(",", r)
		}
		list = append(list, text)
	}
	return strings.Join(list, " ")
}

func formatPaused(all overrides) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].GetPaused() {
			list = append(list, cmp.Or(name, defaultGroup))
		}
	}
	return strings.Join(list, " ")
}

// formatGroupLimit returns "" if there is no limit.
func formatGroupLimit(inFlight int32, claims float64) string {
	if inFlight == 0 && claims == 0 {
		return ""
	}
	return fmt.Sprintf("max in flight %s, max claims %s", limit(inFlight), rate(claims))
}
