package relay

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// keptEvent is the stored form of a rejected Event. The two types are converted to each other, so
// a new field of Event does not compile until it is stored too.
type keptEvent struct {
	Body        []byte            `json:"-"`
	ContentType string            `json:"content_type,omitempty"`
	Headers     map[string]string `json:"headers,omitempty"`
	Topic       string            `json:"topic,omitempty"`
	Key         string            `json:"key,omitempty"`
	EmptyKey    bool              `json:"empty_key,omitempty"`
	Tombstone   bool              `json:"tombstone,omitempty"`
	DeliveryID  string            `json:"delivery_id,omitempty"`
	BrokerID    string            `json:"broker_id,omitempty"`
}

// mapText returns a copy of e with f applied to every string.
func (e keptEvent) mapText(f func(string) string) keptEvent {
	headers := make(map[string]string, len(e.Headers))
	for name, value := range e.Headers {
		headers[f(name)] = f(value)
	}
	e.Headers = headers
	e.ContentType = f(e.ContentType)
	e.Topic = f(e.Topic)
	e.Key = f(e.Key)
	e.DeliveryID = f(e.DeliveryID)
	e.BrokerID = f(e.BrokerID)
	return e
}

// escape lets JSON carry bytes that are not UTF-8. unescape reverses it.
func escape(s string) string { return strings.TrimSuffix(strconv.Quote(s)[1:], `"`) }

func unescape(s string) string {
	s, _ = strconv.Unquote(`"` + s + `"`) // s is a result of escape
	return s
}

// rejected returns the message that keeps an unusable event in the queue "QUEUE.rejected".
// The broker must not refuse this message too, whatever the event contains. The payload is a line of
// JSON and then the body. Any header can hold a credential, so none goes in the attributes, which
// observers can read.
func (s *Source) rejected(e *Event, r *Rejection) pending {
	kept := keptEvent(*e)
	kept.Headers = maps.Clone(e.Headers)
	maps.DeleteFunc(kept.Headers, func(name, value string) bool {
		isAttribute := slices.Contains(s.keepHeaders, name) || strings.HasPrefix(name, strings.ToLower(s.protocol.CloudEventsPrefix))
		return !isAttribute && (isCredential(name) || s.config.redactor.Replace(value) != value)
	})
	envelope, _ := json.Marshal(kept.mapText(escape)) // cannot fail

	body := e.Body[:min(int64(len(e.Body)), s.MaxBodyBytes())]
	truncated := len(body) < len(e.Body)
	firstLine := envelope
	if int64(len(envelope)+len(body)) >= s.MaxBodyBytes()+api.RejectedHeadroom {
		firstLine = []byte("{}")
		truncated = true
	}
	payload := slices.Concat(firstLine, []byte("\n"), body)

	attributes := map[string]string{
		"source":    s.name,
		"reason":    r.Code,
		"error":     fmt.Sprintf("%.1000s", s.errorText(errors.New(r.Message))),
		"truncated": strconv.FormatBool(truncated),
	}

	// A retry has the same ids and body, but may differ in headers such as a timestamp. The ids alone
	// are not enough, because the corrected source may not deduplicate by them.
	cloudEvent := s.input(e).Attributes
	id := e.DeliveryID + e.BrokerID + cloudEvent[eventPrefix+"id"]
	if id == "" && s.webhook != nil {
		id = string(envelope)
	} else if id == "" {
		id = rand.Text() // such events are not deduplicated
	}

	sum := sha256.Sum256(fmt.Appendf(nil, "%q%x", []string{s.name, id, cloudEvent[eventPrefix+"source"], e.Topic, e.Key}, sha256.Sum256(e.Body)))
	return pending{e, storage.NewMessage{
		Queue: s.rejectedQueue(), Payload: payload, Attributes: attributes,
		OrderingKey: api.RejectedKey, IdempotencyKey: fmt.Sprintf("%s%x", api.RejectedKey, sum),
	}, r}
}

// restore is the inverse of [Source.rejected].
func restore(m *storage.Message) (*Event, *Rejection) {
	envelope, body, _ := bytes.Cut(m.Payload, []byte("\n"))
	var kept keptEvent
	switch {
	case m.Attributes["truncated"] == "true":
		return nil, &Rejection{CodeTooLarge, "only a part of the event was kept; have it sent again, and purge this message"}
	case !strings.HasPrefix(m.IdempotencyKey, api.RejectedKey) || json.Unmarshal(envelope, &kept) != nil:
		return nil, &Rejection{CodeInvalidMessage, "no source stored this message; purge it"}
	}
	kept.Body = body
	return new(Event(kept.mapText(unescape))), nil
}

// hasSource reports whether any source stores its events in the queue.
func (r *Relay) hasSource(queue string) bool {
	return slices.ContainsFunc(r.config.Load().sources, func(s *Source) bool { return s.queue == queue })
}
