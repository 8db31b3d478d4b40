package ops

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// filterFlags selects the messages that match all given flags.
type filterFlags struct {
	DeadReason    []string          `group:"Filter" placeholder:"REASON" enum:"rejected,attempts-exhausted,lease-expired,expired,idempotency-key-reused" help:"Match any of these dead reasons: rejected, attempts-exhausted, lease-expired, expired, idempotency-key-reused."`
	ReasonCode    []string          `group:"Filter" placeholder:"CODE" help:"Match any of these reason codes passed to DeadLetter."`
	ErrorContains *string           `group:"Filter" placeholder:"TEXT" help:"Match a substring of the last error."`
	OrderingKey   *string           `group:"Filter" placeholder:"KEY" help:"Match an ordering key."`
	GroupKey      *string           `group:"Filter" placeholder:"GROUP" help:"Match the members of a group."`
	Worker        *string           `group:"Filter" placeholder:"NAME" help:"Match the ID of the current or most recent worker."`
	Attribute     map[string]string `group:"Filter" mapsep:"none" placeholder:"NAME=VALUE" help:"Match an attribute exactly. Repeat the flag to require several."`
	Since         *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages created at or after a timestamp (2026-11-30T07:00:00Z) or a duration ago (2h)."`
	Before        *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages created before a timestamp or a duration ago."`
	ID            []string          `name:"id" group:"Filter" placeholder:"ID" help:"Match any of these message IDs."`
}

// stateFlag holds the --state filter. It is separate from filterFlags because the redrive, replay
// and reschedule commands each work on one fixed state and so have no --state flag.
type stateFlag struct {
	State []string `group:"Filter" placeholder:"STATE" enum:"pending,processing,completed,dead,cancelled" help:"Match any of these states: pending, processing, completed, dead, cancelled."`
}

// Conditions returns an option that makes the parser refuse an empty value for each flag that is in
// the group "Filter" or has the tag "condition". Otherwise an unset shell variable would remove the
// condition and widen the command's effect. A parser for [Commands] requires this option.
func Conditions() kong.Option {
	return kong.PostBuild(func(k *kong.Kong) error {
		return kong.Visit(k.Model, func(node kong.Visitable, next kong.Next) error {
			flag, ok := node.(*kong.Flag)
			if ok && !flag.IsBool() && (flag.Tag.Group == "Filter" || flag.Tag.Has("condition")) {
				flag.Mapper = refuseEmpty(flag.Mapper)
			}
			return next(nil)
		})
	})
}

// refuseEmpty checks the text of a flag before mapper decodes it, because decoding turns an empty
// text into an empty list or map, which looks like an absent flag.
func refuseEmpty(mapper kong.Mapper) kong.MapperFunc {
	return func(ctx *kong.DecodeContext, target reflect.Value) error {
		text, ok := ctx.Scan.Peek().Value.(string)
		if ok && text == "" {
			return errors.New("is empty; give it a value or omit the flag")
		}
		// SplitEscaped drops an empty last element, so end the list with another separator.
		if ok && ctx.Value.IsSlice() && slices.Contains(kong.SplitEscaped(text+",", ','), "") {
			return fmt.Errorf("has an empty element in %q", text)
		}
		return mapper.Decode(ctx, target)
	}
}

// filter converts the flags to a MessageFilter. It converts relative times such as --since=2h to
// timestamps once, so that all of the command's RPCs use the same time range.
func (f *filterFlags) filter(ctx context.Context, s *session, states []string) (*queueboxv1.MessageFilter, error) {
	var now time.Time
	if f.Since.relative() || f.Before.relative() {
		var err error
		if now, err = s.databaseTime(ctx); err != nil {
			return nil, err
		}
	}
	out := &queueboxv1.MessageFilter{
		OrderingKey:   f.OrderingKey,
		GroupKey:      f.GroupKey,
		ErrorContains: f.ErrorContains,
		WorkerId:      f.Worker,
		Attributes:    f.Attribute,
		MessageIds:    f.ID,
		ReasonCodes:   f.ReasonCode,
		MinCreateTime: f.Since.ago(now),
		MaxCreateTime: f.Before.ago(now),
	}
	for _, state := range states {
		out.States = append(out.States, queueboxv1.MessageState(queueboxv1.MessageState_value[wireName(statePrefix, state)]))
	}
	for _, reason := range f.DeadReason {
		out.DeadReasons = append(out.DeadReasons, queueboxv1.DeadReason(queueboxv1.DeadReason_value[wireName(deadPrefix, reason)]))
	}
	return out, nil
}

// stateFilter returns the filter of a bulk command that affects the messages in one state. It
// requires a filter flag unless all, the value of the command's --all-STATE flag, is set.
func (f *filterFlags) stateFilter(ctx context.Context, s *session, verb, state string, all bool) (*queueboxv1.MessageFilter, error) {
	filter, err := f.filter(ctx, s, []string{state})
	if err == nil && !all && proto.Equal(filter, &queueboxv1.MessageFilter{States: filter.GetStates()}) {
		err = UsageError{fmt.Errorf("%s: %w, or --all-%s for every %[3]s message", verb, errNoFilter, state)}
	}
	return filter, err
}

func empty(f *queueboxv1.MessageFilter) bool { return proto.Size(f) == 0 }

// Protobuf enum prefixes, which the command line omits.
const (
	statePrefix    = "MESSAGE_STATE_"
	deadPrefix     = "DEAD_REASON_"
	orderingPrefix = "ORDERING_MODE_"
)

// wireName converts a flag value to an enum name, such as skip-dead to ORDERING_MODE_SKIP_DEAD.
func wireName(prefix, name string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
}

// plainName is the inverse of wireName. It returns "" for an unspecified value.
func plainName(prefix, name string) string {
	name = strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, prefix), "_", "-"))
	if name == "unspecified" {
		return ""
	}
	return name
}

func stateName(s queueboxv1.MessageState) string { return plainName(statePrefix, s.String()) }

func deadName(r queueboxv1.DeadReason) string { return plainName(deadPrefix, r.String()) }
