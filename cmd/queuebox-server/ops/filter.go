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
	"github.com/dustin/go-humanize/english"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
)

// filterFlags selects the messages that match all given flags.
type filterFlags struct {
	Status          []string          `group:"Filter" placeholder:"STATUS" enum:"ready,scheduled,retrying,blocked,running,lease-expired,completed,dead,cancelled" help:"Match any of these statuses: ready, scheduled, retrying, blocked, running, lease-expired, completed, dead, cancelled."`
	State           []string          `group:"Filter" placeholder:"STATE" enum:"pending,processing,completed,dead,cancelled" help:"Match any of these states: pending, processing, completed, dead, cancelled."`
	Search          *string           `group:"Filter" placeholder:"WORDS" help:"Match a message ID, or words in the keys, attributes, last error and, if you may read it, the payload. Case is ignored."`
	Task            *string           `group:"Filter" placeholder:"NAME" help:"Match a task."`
	ErrorGroup      *string           `group:"Filter" placeholder:"ID" help:"Match the dead messages in one error group. Run 'messages errors' to list the groups and their IDs."`
	DeadReason      []string          `group:"Filter" placeholder:"REASON" enum:"rejected,attempts-exhausted,lease-expired,expired,idempotency-key-reused" help:"Match any of these dead reasons: rejected, attempts-exhausted, lease-expired, expired, idempotency-key-reused."`
	ReasonCode      []string          `group:"Filter" placeholder:"CODE" help:"Match any of these reason codes passed to Retry or DeadLetter."`
	ErrorContains   *string           `group:"Filter" placeholder:"TEXT" help:"Match a substring of the last error."`
	PayloadContains *string           `group:"Filter" placeholder:"TEXT" help:"Match a substring of the payload. Requires the admin role."`
	OrderingKey     *string           `group:"Filter" placeholder:"KEY" help:"Match an ordering key."`
	GroupKey        *string           `group:"Filter" placeholder:"GROUP" help:"Match the members of a group."`
	BatchKey        *string           `group:"Filter" placeholder:"BATCH" help:"Match the members of a batch."`
	BatchQueue      *string           `group:"Filter" placeholder:"QUEUE" predictor:"queue" help:"Queue that the batch of --batch-key belongs to. Use it if batches in several queues have that key."`
	AfterBatch      *string           `group:"Filter" placeholder:"BATCH" help:"Match the callbacks of a batch: the messages that were enqueued to run after it."`
	Worker          *string           `group:"Filter" placeholder:"NAME" help:"Match the ID of the current or most recent worker."`
	Attribute       map[string]string `group:"Filter" mapsep:"none" placeholder:"NAME=VALUE" help:"Match an attribute exactly. Repeat the flag to require several."`
	Since           *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages created at or after a timestamp (2026-11-30T07:00:00Z) or a duration ago (2h)."`
	Before          *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages created before a timestamp or a duration ago."`
	FinishedSince   *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages that were completed, dead-lettered or cancelled at or after this time."`
	FinishedBefore  *timeFlag         `group:"Filter" placeholder:"TIME" help:"Match messages that were completed, dead-lettered or cancelled before this time."`
	ID              []string          `name:"id" group:"Filter" placeholder:"ID" help:"Match any of these message IDs."`
}

// given reports whether any filter flag is set.
func (f *filterFlags) given() bool { return !reflect.ValueOf(*f).IsZero() }

// narrow reports whether a filter flag other than --state and --status is set.
func (f *filterFlags) narrow() bool {
	others := *f
	others.State = nil
	others.Status = nil
	return others.given()
}

// covers reports whether --state and --status admit every message in the given states.
func (f *filterFlags) covers(states []string) bool {
	for _, state := range states {
		if len(f.State) > 0 && !slices.Contains(f.State, state) {
			return false
		}
		for _, status := range statusesOf(state) {
			if len(f.Status) > 0 && !slices.Contains(f.Status, status) {
				return false
			}
		}
	}
	return true
}

// statusesOf returns the statuses that a word stands for, or nil if the word is unknown. It accepts
// states, statuses, and the words in the names of the API's counts.
func statusesOf(word string) []string {
	switch word {
	case "pending":
		return []string{"ready", "scheduled", "retrying", "blocked"}
	case "processing":
		return []string{"running", "lease-expired"}
	case "delayed":
		return []string{"scheduled", "retrying"}
	case "leased":
		return []string{"running"}
	}
	if queueboxv1.MessageStatus_value[wireName(statusPrefix, word)] == 0 {
		return nil
	}
	return []string{plainName(statusPrefix, wireName(statusPrefix, word))}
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
			if ok && flag.Tag.Group == "Filter" && (flag.Name == "state" || flag.Name == "status") {
				flag.Mapper = suggestStatuses(flag.Mapper)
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

// suggestStatuses refuses a value of --state or --status that has a known word which the flag does
// not accept, and says what to type instead.
func suggestStatuses(mapper kong.Mapper) kong.MapperFunc {
	return func(ctx *kong.DecodeContext, target reflect.Value) error {
		text, _ := ctx.Scan.Peek().Value.(string)
		var statuses []string
		wrong := ""
		for word := range strings.SplitSeq(text, ",") {
			meant := statusesOf(word)
			if meant == nil {
				return mapper.Decode(ctx, target)
			}
			if !ctx.Value.EnumMap()[word] {
				wrong = word
			}
			statuses = append(statuses, meant...)
		}
		if wrong != "" {
			return fmt.Errorf("%q is not a %s; use --status=%s", wrong, ctx.Value.Name, strings.Join(statuses, ","))
		}
		return mapper.Decode(ctx, target)
	}
}

// filter converts the flags to a MessageFilter for the given queue. It converts relative times such
// as --since=2h to timestamps once, so that all of the command's RPCs use the same time range.
func (f *filterFlags) filter(ctx context.Context, s *session, queue string) (*queueboxv1.MessageFilter, error) {
	var now time.Time
	if slices.ContainsFunc([]*timeFlag{f.Since, f.Before, f.FinishedSince, f.FinishedBefore}, (*timeFlag).relative) {
		var err error
		if now, err = s.databaseTime(ctx); err != nil {
			return nil, err
		}
	}

	out := &queueboxv1.MessageFilter{
		Task:            f.Task,
		ErrorGroup:      f.ErrorGroup,
		OrderingKey:     f.OrderingKey,
		GroupKey:        f.GroupKey,
		BatchKey:        f.BatchKey,
		BatchQueue:      f.BatchQueue,
		AfterBatch:      f.AfterBatch,
		ErrorContains:   f.ErrorContains,
		PayloadContains: f.PayloadContains,
		WorkerId:        f.Worker,
		Attributes:      f.Attribute,
		MessageIds:      f.ID,
		ReasonCodes:     f.ReasonCode,
		MinCreateTime:   f.Since.ago(now),
		MaxCreateTime:   f.Before.ago(now),
		MinFinishTime:   f.FinishedSince.ago(now),
		MaxFinishTime:   f.FinishedBefore.ago(now),
	}
	for _, state := range f.State {
		out.States = append(out.States, queueboxv1.MessageState(queueboxv1.MessageState_value[wireName(statePrefix, state)]))
	}
	for _, status := range f.Status {
		out.Statuses = append(out.Statuses, queueboxv1.MessageStatus(queueboxv1.MessageStatus_value[wireName(statusPrefix, status)]))
	}
	for _, reason := range f.DeadReason {
		out.DeadReasons = append(out.DeadReasons, queueboxv1.DeadReason(queueboxv1.DeadReason_value[wireName(deadPrefix, reason)]))
	}

	if f.Search == nil {
		return out, nil
	}
	return out, s.addSearch(ctx, out, queue, strings.TrimSpace(*f.Search))
}

// addSearch adds the condition for --search to filter.
func (s *session) addSearch(ctx context.Context, filter *queueboxv1.MessageFilter, queue, text string) error {
	if text == "" {
		return UsageError{errors.New("--search: is empty; give it a value or omit the flag")}
	}
	if len(filter.GetMessageIds()) == 0 {
		isID, err := s.isMessageID(ctx, queue, text)
		if err != nil {
			return queueError(queue, err)
		}
		if isID {
			filter.MessageIds = []string{text}
			return nil
		}
	}
	me, err := call(ctx, s, s.admin.WhoAmI, &queueboxv1.WhoAmIRequest{})
	if err != nil {
		return err
	}
	filter.Search = &text
	filter.SearchPayload = slices.ContainsFunc(me.GetGrants(), func(text string) bool {
		grant, err := auth.ParseGrant(text)
		return err == nil && grant.Role.Includes(auth.Admin) && grant.Matches(queue)
	})
	if !filter.GetSearchPayload() {
		s.note("--search leaves out payloads, because reading them requires the admin role")
	}
	return nil
}

// isMessageID asks the server whether text has the form of a message ID, which is opaque to clients.
// The answer does not depend on whether the message exists, so a command keeps its meaning.
func (s *session) isMessageID(ctx context.Context, queue, text string) (bool, error) {
	_, err := call(ctx, s, s.admin.GetMessage, &queueboxv1.GetMessageRequest{Queue: queue, MessageId: text})
	e, failed := errors.AsType[*rpcError](err)
	switch {
	case !failed || e.code == codes.NotFound:
		return true, nil
	case e.code == codes.InvalidArgument:
		return false, nil
	default:
		return false, err
	}
}

// timeArgs returns the flags that set the time bounds of filter, with timestamps as their values.
func timeArgs(filter *queueboxv1.MessageFilter) []string {
	var args []string
	add := func(flag string, t *timestamppb.Timestamp) {
		if t != nil {
			args = append(args, flag+"="+t.AsTime().Format(time.RFC3339Nano))
		}
	}
	add("--since", filter.GetMinCreateTime())
	add("--before", filter.GetMaxCreateTime())
	add("--finished-since", filter.GetMinFinishTime())
	add("--finished-before", filter.GetMaxFinishTime())
	return args
}

func alternatives(words []string) string { return english.WordSeries(words, "or") }

// Protobuf enum prefixes, which the command line omits.
const (
	statePrefix    = "MESSAGE_STATE_"
	statusPrefix   = "MESSAGE_STATUS_"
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

func statusName(s queueboxv1.MessageStatus) string { return plainName(statusPrefix, s.String()) }

func deadName(r queueboxv1.DeadReason) string { return plainName(deadPrefix, r.String()) }
