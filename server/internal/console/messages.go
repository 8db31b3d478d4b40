package console

import (
	"bytes"
	"regexp"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/compression"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
)

// The page for a ready message shows how many messages are ahead of it, which requires reading up to
// 10,000 rows on every refresh. If the queue has more than largeBacklog ready messages, the page
// computes this number only when the user asks for it.
const largeBacklog = 1000

func (c *console) message(r *request) error {
	id := r.Param("id")
	withPayload := r.Param("payload") != ""
	m, err := c.Admin.GetMessage(r.ctx, r.caller, admin.GetRequest{
		Target:         api.Target{Queue: r.Queue, MessageID: id},
		IncludePayload: withPayload,
		OmitResult:     true, // the page shows the result only together with the payload
	})
	if err != nil {
		return err
	}
	s, err := c.summary(r)
	if err != nil {
		return err
	}

	page := struct {
		Message     *storage.Message
		Explanation *diagnosis.Explanation // nil for a finished message
		// Backlog is the queue's number of ready messages. It is set only if the messages ahead of
		// this one were not counted; see largeBacklog.
		Backlog         string
		Causes          []finding
		Timeline        []event
		Batches         []batchCard
		Actions         []bulkOp
		Payload, Result *content
		Checkpoint      *content
	}{Message: &m, Timeline: timeline(&m, r.Now)}

	if m.FinishTime.IsZero() {
		x := diagnosis.Explanation{Claimable: true}
		ready := m.State == storage.StatePending && !m.Blocked && !m.ReadyTime.After(r.Now) && m.ExpireTime.IsZero()
		if ready && !s.Paused && s.Stats.Ready > largeBacklog && r.Param("ahead") == "" {
			page.Backlog = countText(s.Stats, "ready")
		} else if x, err = c.Diagnoser.ExplainMessage(r.ctx, r.caller, api.Target{Queue: r.Queue, MessageID: id}); err != nil {
			return err
		}
		page.Explanation = &x

		for i := range x.Blockers {
			x.Blockers[i] = abbreviate(x.Blockers[i], x.BlockingMessageID)
		}
		page.Causes = slices.DeleteFunc(r.Findings(&s), func(f finding) bool { return !delays(&f, id, &m, &x) })
		// A message that has run too long and also blocks its ordering key has two findings with the
		// same remedy. Show only one.
		page.Causes = slices.CompactFunc(page.Causes, func(a, b finding) bool { return a.MessageID != "" && a.MessageID == b.MessageID })
	}

	if page.Batches, err = c.batchCards(r, &m); err != nil {
		return err
	}

	page.Actions = r.opsFor(m.Status)
	if m.Blocked && m.Delayed(r.Now) {
		page.Actions = r.opsFor(storage.StatusScheduled) // it also waits for its ready time
	}

	if withPayload {
		page.Payload = formatContent(m.Payload)
		if data, err := compression.Decode(m.Attributes[compression.Attribute], m.Payload, maxDecodedBytes); err == nil && !bytes.Equal(data, m.Payload) {
			page.Payload = formatContent(data)
			page.Payload.Format += " (decompressed)"
		}
		if len(m.Result) > 0 {
			page.Result = formatContent(m.Result)
		}
		if len(m.Checkpoint) > 0 {
			page.Checkpoint = formatContent(m.Checkpoint)
		}
	}

	return c.show(r, "message", page)
}

// delays reports whether f, a finding about the whole queue, explains why message m has not
// finished.
func delays(f *finding, id string, m *storage.Message, x *diagnosis.Explanation) bool {
	switch f.Cause {
	case api.CausePaused, api.CauseNoWorkers, api.CauseWorkersBusy, api.CauseInFlightLimit, api.CauseRateLimit:
		return f.Problem && m.State == storage.StatePending
	case api.CauseStorageFailing, api.CauseDestinationFailing, api.CauseHighFailureRate, api.CauseWorkerCrashLooping:
		return f.Problem
	case api.CauseCallbackHeld:
		return false // the message's own explanation has the same advice
	case api.CauseRepeatedReleases:
		// With a message id, the finding is about unhandled messages only.
		return f.Problem && (f.MessageID == "" || f.MessageID == x.BlockingMessageID || m.ReasonCode == api.CodeUnhandled)
	default:
		return f.Problem && f.MessageID != "" && (f.MessageID == id || f.MessageID == x.BlockingMessageID)
	}
}

var exactTime = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z`)

// Blocker formats text, which explains why a message cannot be claimed, as a sentence with readable
// timestamps.
func (r *request) Blocker(text string) string {
	readable := func(s string) string {
		t, err := time.Parse(time.RFC3339Nano, s)
		if err != nil {
			return s
		}
		return timestamp(t) + " (" + relative(t, r.Now) + ")"
	}
	return sentence(editProse(text, func(prose string) string { return exactTime.ReplaceAllStringFunc(prose, readable) }))
}

// download sends a payload or result as a file. The content type is fixed, because a producer could
// otherwise serve HTML from the console's origin.
func (c *console) download(r *request) error {
	m, err := c.Admin.GetMessage(r.ctx, r.caller, admin.GetRequest{Target: api.Target{Queue: r.Queue, MessageID: r.Param("id")}, IncludePayload: true})
	if err != nil {
		return err
	}
	part, data := "payload", m.Payload
	if r.Param("part") == "result" {
		part, data = "result", m.Result
	}
	r.w.Header().Set("Content-Type", "application/octet-stream")
	r.w.Header().Set("Content-Disposition", "attachment; filename="+wireid.Message(m.Ref)+"."+part)
	_, _ = r.w.Write(data)
	return nil
}

// HeadState returns the badge of the message that blocks an ordering key. k has too little of that
// message to tell every status apart, so a pending message has its state.
func (r *request) HeadState(k storage.BlockedKey) badge {
	switch k.State {
	case storage.StateDead:
		return statusBadge(storage.StatusDead)
	case storage.StatePending:
		return badge{"Pending", "neutral"}
	default:
		return statusBadge(storage.StatusRunning)
	}
}
