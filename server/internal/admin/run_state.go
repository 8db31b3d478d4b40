package admin

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Report is the account of a run from its start.
type Report struct {
	// Count is the number of messages changed or, if the run only reads, found.
	Count int64
	// Skipped lists the matching messages that were left alone, in the order of their reasons.
	Skipped []Skipped
	// FractionDone estimates the progress, from 0 to 1.
	FractionDone float64
	// Sample holds those of a dry run's first five messages that this call found.
	Sample []storage.Message
	// LimitReached reports that the run ended at MaxMessages although more messages match.
	LimitReached bool
}

// Skipped counts the messages that a run left alone for one reason.
type Skipped struct {
	Reason SkipReason `json:"r"`
	Count  int64      `json:"n"`
	// MessageIDs identifies the first three.
	MessageIDs []string `json:"i"`
}

const skippedExamples = 3

// SkipReason says why a run did not change a matching message.
type SkipReason int16

// SkipReason values. They match the protobuf enum, which describes them.
const (
	SkipLocked SkipReason = iota + 1
	SkipChanged
	SkipClaimed
	SkipStopRequested
	SkipAlreadyDue
	SkipDueLater
	SkipWouldExpire
	SkipCallback
	SkipObsolete
)

// runState is all that a run needs to continue on any replica.
type runState struct {
	ID uint64 `json:"id"`
	// Binding identifies the operation, the queue and the filter.
	Binding uint64 `json:"for"`
	// Start is the database time at which the messages were selected, and Began the time at which
	// the run began to change them. A preview separates the two.
	Start time.Time `json:"start"`
	Began time.Time `json:"began,omitzero"`
	// DryRun reports that the run only reads, or has not begun to change messages.
	DryRun bool `json:"dry,omitempty"`
	// The messages still to be visited have a position between After and Before. End is the initial
	// value of Before. First is the first value of After, and serves only to estimate the progress.
	First  int64 `json:"first,omitempty"`
	After  int64 `json:"after,omitempty"`
	Before int64 `json:"before"`
	End    int64 `json:"end"`
	// Pass is the current [operation.pass]. NextPass is the lowest later one that is needed, or 0.
	Pass     int `json:"pass,omitempty"`
	NextPass int `json:"next_pass,omitempty"`
	// Step counts the pages that the run has begun to change.
	Step    int64     `json:"step,omitempty"`
	Count   int64     `json:"count,omitempty"`
	Skipped []Skipped `json:"skipped,omitempty"`
	// Total is the Count of the preceding dry run.
	Total        int64 `json:"total,omitempty"`
	Done         bool  `json:"done,omitempty"`
	LimitReached bool  `json:"limit,omitempty"`
}

func newRunState(binding uint64, now time.Time) runState {
	return runState{ID: rand.Uint64(), Binding: binding, Start: now, DryRun: true} //nolint:gosec // the id must be unique, not secret
}

// rewound returns the state in which a real run over the messages of s begins.
func (s *runState) rewound(now time.Time) runState {
	return runState{ID: s.ID, Binding: s.Binding, Start: s.Start, Began: now, Before: s.End, End: s.End, Total: s.Count}
}

func (s *runState) moveTo(position int64, backward bool) {
	if backward {
		s.Before = position
		return
	}
	s.First = cmp.Or(s.First, position)
	s.After = position
}

// needPass records that a message belongs to another pass.
func (s *runState) needPass(pass int) {
	if pass > s.Pass {
		s.NextPass = min(pass, cmp.Or(s.NextPass, pass))
	}
}

// endPass starts the next pass, or ends the run.
func (s *runState) endPass() {
	s.Done = s.Pass >= 0 && s.NextPass == 0
	if !s.Done {
		s.Pass = s.NextPass
		s.NextPass = 0
		s.After = 0
		s.Before = s.End
	}
}

// skip accounts for one skipped message. It leaves earlier copies of s unchanged.
func (s *runState) skip(reason SkipReason, ref storage.Ref) {
	s.Skipped = slices.Clone(s.Skipped)
	i, found := slices.BinarySearchFunc(s.Skipped, reason, func(k Skipped, r SkipReason) int { return cmp.Compare(k.Reason, r) })
	if !found {
		s.Skipped = slices.Insert(s.Skipped, i, Skipped{Reason: reason})
	}
	k := &s.Skipped[i]
	k.Count++
	if len(k.MessageIDs) < skippedExamples {
		k.MessageIDs = append(slices.Clip(k.MessageIDs), wireid.Message(ref))
	}
}

func (s *runState) skippedFor(reason SkipReason) int64 {
	for _, k := range s.Skipped {
		if k.Reason == reason {
			return k.Count
		}
	}
	return 0
}

func (s *runState) report(sample []storage.Message) Report {
	r := Report{Count: s.Count, Skipped: s.Skipped, Sample: sample, LimitReached: s.LimitReached}
	switch {
	case s.Done:
		r.FractionDone = 1
	case s.Count < s.Total:
		r.FractionDone = float64(s.Count) / float64(s.Total)
	case s.Pass < 0: // the earlier passes usually have few messages
	case s.Pass > 0:
		r.FractionDone = 0.99 // the later passes usually have few messages
	case s.First <= s.After && s.After < s.Before && s.Before <= s.End:
		r.FractionDone = 1 - float64(s.Before-s.After)/float64(s.End-s.First)
	}
	return r
}

// bindingOf hashes what the calls of a run must have in common.
func bindingOf(operation string, p storage.ListMessagesParams) uint64 {
	for _, t := range []*time.Time{&p.MinCreateTime, &p.MaxCreateTime, &p.MinFinishTime, &p.MaxFinishTime} {
		*t = t.UTC().Round(0)
	}
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%s %+v", operation, p)
	return h.Sum64()
}

// runToken is the content of a resume token. It carries no authority: every call is authorized and
// brings its own filter, so a forged token can only misreport its own run or skip part of it.
type runToken struct {
	// State is the state after the last complete page.
	State runState `json:"s"`
	// Reported is the number of changes that the responses have reported, which may include part of
	// the next page.
	Reported int64 `json:"n,omitempty"`
}

const maxTokenBytes = 4096

// String encodes t with a checksum, so that a truncated or mistyped token is refused.
func (t runToken) String() string {
	body, _ := json.Marshal(t) //nolint:errchkjson // its times come from the database or a parsed token
	return base64.RawURLEncoding.EncodeToString(binary.BigEndian.AppendUint32(body, crc32.ChecksumIEEE(body)))
}

// parseToken is the inverse of [runToken.String]. It returns the zero token for "".
func parseToken(v *api.Validator, text string) (t runToken) {
	if text != "" && !t.decode(text) {
		v.Invalid("resume_token", "is malformed; use the token of an earlier response")
	}
	return t
}

func (t *runToken) decode(text string) bool {
	if len(text) > maxTokenBytes {
		return false
	}
	data, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(data) < crc32.Size || json.Unmarshal(data[:len(data)-crc32.Size], t) != nil {
		return false
	}
	s := &t.State
	return t.String() == text && min(s.First, s.After, s.Before, s.End, s.Count, s.Total, t.Reported) >= 0
}
