package relay

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/compression"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/storage"
)

// Attributes that have a meaning to the relay.
const (
	topicAttribute       = "topic"
	correlationAttribute = "correlation_id"
)

// Metadata keys that record where a message entered QueueBox. Sources and routers set them. An
// external system that sends an event to a source cannot set them. A producer that calls
// Enqueue can.
const (
	sourceMetadata  = "queuebox.source"
	inboxIDMetadata = "queuebox.inbox_id"
	keyMetadata     = "queuebox.idempotency_key"
)

// maxKeyHeaderBytes is the size of the longest key that is sent as a header. Peers limit headers.
const maxKeyHeaderBytes = 1024

// deliveryID returns the X-Message-Id header of a message, which is a hash of its message id.
// A message id includes the queue's random id and the message's creation time. Different messages
// therefore get different headers, even after a database restore or in separate databases.
func deliveryID(ref storage.Ref) string {
	sum := sha256.Sum256(wireid.AppendMessage(make([]byte, 0, wireid.MessageLen), ref))
	return hex.EncodeToString(sum[:16])
}

// inboxID returns the X-Inbox-Id header of m, or "" if m did not come from a source. The value is
// the deliveryID of the message that the source stored. Copies made by routers keep that value.
func inboxID(m *storage.Message) string {
	if id := m.Metadata[inboxIDMetadata]; id != "" || m.Metadata[sourceMetadata] == "" {
		return id
	}
	return deliveryID(m.Ref)
}

// originalKey returns the idempotency key that the message had when it entered QueueBox.
func originalKey(m *storage.Message) string { return cmp.Or(m.Metadata[keyMetadata], m.IdempotencyKey) }

func inputOf(m *storage.Message) *expr.Input {
	return &expr.Input{Raw: m.Payload, ContentType: m.ContentType, Attributes: m.Attributes, Topic: m.Attributes[topicAttribute], Key: m.OrderingKey}
}

// prepare builds the delivery of a message. On failure, the DeadCode of the error is the reason
// code with which to dead-letter the message.
func (d *destination) prepare(m *storage.Message, countTransformFailure func()) (*Delivery, *SendError) {
	out := &Delivery{ID: deliveryID(m.Ref), Key: m.OrderingKey, Input: inputOf(m)}
	body, contentType, attributes, err := d.transform.apply(out.Input, countTransformFailure)
	if err != nil {
		return nil, &SendError{Err: err, DeadCode: CodeExpressionFailed}
	}
	out.Body = body
	out.ContentType = contentType
	out.ContentEncoding = attributes[compression.Attribute]
	out.Tombstone = out.Input.Tombstone()
	if out.Tombstone && len(body) > 0 {
		return nil, &SendError{Err: errors.New("a tombstone cannot have a payload; remove the payload or the attribute " + expr.TombstoneAttribute), DeadCode: CodeInvalidMessage}
	}

	out.Headers = make(map[string]string, 8+len(d.sendAttributes)+len(d.headers))
	for _, name := range d.sendAttributes {
		d.addAttribute(out, m.Attributes, name)
	}
	d.addOwnHeaders(out.Headers, m, out.ID)
	if out.Tombstone {
		out.Headers["X-Tombstone"] = "true"
	}

	if key, ok := attribute(attributes, keyAttribute); ok {
		out.Key = key
		out.EmptyKey = key == ""
		if key != "" && len(key) <= maxKeyHeaderBytes {
			out.Headers["X-Message-Key-Base64"] = base64.StdEncoding.EncodeToString([]byte(key))
		}
	} else if _, ok := attributes[keyAttribute+binarySuffix]; ok {
		return nil, &SendError{Err: errors.New("attribute " + keyAttribute + binarySuffix + " is not valid base64"), DeadCode: CodeInvalidMessage}
	}

	if !hasType(contentType, StructuredType) && !hasType(contentType, batchType) { // those hold their own attributes
		d.addEventHeaders(out, m, attributes)
	}

	if !d.protocol.TextHeaders {
		return out, nil
	}
	for name, value := range out.Headers {
		if !httpguts.ValidHeaderFieldValue(value) {
			return nil, &SendError{Err: fmt.Errorf("header %q has a control character in its value", name), DeadCode: CodeInvalidHeader}
		}
	}
	if !httpguts.ValidHeaderFieldValue(out.ContentType + out.ContentEncoding) {
		return nil, &SendError{Err: errors.New("the content type or encoding has a control character"), DeadCode: CodeInvalidHeader}
	}
	return out, nil
}

// addAttribute adds the header for a name in send-attributes. Sources store lowercase names, but
// Kafka, AMQP and NATS distinguish case, so the header has the spelling that the option gives it.
func (d *destination) addAttribute(out *Delivery, attributes map[string]string, name string) {
	for _, stored := range []string{name, strings.ToLower(name)} {
		value, ok := attribute(attributes, stored)
		if encoded, binary := attributes[stored+binarySuffix]; binary && d.protocol.TextHeaders && !httpguts.ValidHeaderFieldValue(value) {
			out.Headers[name+binarySuffix] = encoded
			return
		}
		if !ok {
			continue
		}
		out.Headers[name] = value
		if values := splitValues(value, attributes[stored+lengthsSuffix]); values != nil {
			if out.Repeated == nil {
				out.Repeated = map[string][]string{}
			}
			out.Repeated[name] = values
		}
		return
	}
}

// addOwnHeaders adds the configured headers and the relay's headers.
func (d *destination) addOwnHeaders(h map[string]string, m *storage.Message, id string) {
	maps.Copy(h, d.headers)
	set := func(name, value string) {
		if value != "" {
			h[name] = value
		}
	}
	set("X-Message-Id", id)
	set("X-Topic", m.Attributes[topicAttribute])
	set("X-Attempt", strconv.Itoa(int(m.Attempt)))
	set("X-Message-Key", m.OrderingKey)
	set("X-Sequence", strconv.FormatInt(m.Ref.Position, 10))
	set("X-Source", m.Metadata[sourceMetadata])
	set("X-Inbox-Id", inboxID(m))
	set("X-Idempotency-Key", originalKey(m))
	set("X-Correlation-Id", cmp.Or(m.Attributes[correlationAttribute], m.Attributes["x-correlation-id"]))
	set("traceparent", m.Metadata["traceparent"])
	set("tracestate", m.Metadata["tracestate"])
}

// addEventHeaders adds the headers of a CloudEvent in binary mode: the attributes that the message
// has and, with the format cloudevents, the required ones that it lacks.
func (d *destination) addEventHeaders(out *Delivery, m *storage.Message, attributes map[string]string) {
	event := map[string]string{}
	if d.cloudEvents {
		// See https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/spec.md#required-attributes.
		event["specversion"] = "1.0"
		event["id"] = out.ID
		event["source"] = "/queuebox/" + cmp.Or(m.Metadata[sourceMetadata], d.name)
		event["type"] = cmp.Or(attributes[topicAttribute], "queuebox.message")
		if attributes[eventPrefix+"id"] == "" {
			event["time"] = m.CreateTime.UTC().Format(time.RFC3339Nano)
		}
	}

	for stored := range attributes {
		if name, ok := strings.CutPrefix(strings.TrimSuffix(stored, binarySuffix), eventPrefix); ok && isEventAttribute(name) {
			value, _ := attribute(attributes, eventPrefix+name)
			if d.protocol.TextHeaders && !httpguts.ValidHeaderFieldValue(value) {
				value = url.PathEscape(value) // as the HTTP and NATS bindings specify
			}
			event[name] = value
		}
	}

	for name := range out.Headers { // the destination's options take precedence
		if name, ok := strings.CutPrefix(strings.ToLower(name), strings.ToLower(d.protocol.CloudEventsPrefix)); ok {
			delete(event, name)
		}
	}

	for name, value := range event {
		out.Headers[d.protocol.CloudEventsPrefix+name] = value
	}
}

// isCredential reports whether a header with the given lowercase name carries a credential.
func isCredential(name string) bool {
	return name == "authorization" || name == "proxy-authorization" || name == "cookie"
}

// normalName normalizes a header name for comparison. It lowercases the name and replaces "_" with
// "-", because some web frameworks treat the two characters as the same.
func normalName(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }

// isReserved reports whether a header belongs to the relay, to authentication or to the transport.
// The configuration cannot add such a header.
func (d *destination) isReserved(name string) bool {
	switch name = normalName(name); name {
	case "x-message-id", "x-topic", "x-attempt", "x-message-key", "x-sequence", "x-source", "x-inbox-id", "x-idempotency-key",
		"x-correlation-id", "x-tombstone", "x-message-key-base64", "traceparent", "tracestate",
		"host", "content-length", "content-type", "content-encoding", "accept-encoding", "transfer-encoding", "expect",
		"connection", "keep-alive", "te", "trailer", "upgrade":
		return true
	}
	return isCredential(name) || (d.cloudEvents && strings.HasPrefix(name, normalName(d.protocol.CloudEventsPrefix))) ||
		strings.HasPrefix(name, "proxy-") || strings.HasPrefix(name, "webhook-") || strings.HasPrefix(name, "nats-")
}

// checkHeaders validates the options headers and send-attributes.
func (d *destination) checkHeaders(s *Section) error {
	seen := map[string]bool{}
	for i, name := range append(slices.Sorted(maps.Keys(d.headers)), d.sendAttributes...) {
		path := "headers." + name
		if i >= len(d.headers) {
			path = fmt.Sprintf("send-attributes[%d]", i-len(d.headers))
		}
		switch {
		case !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(d.headers[name]):
			return s.Errorf(path, "is not a valid header")
		case d.isReserved(name):
			return s.Errorf(path, "is reserved for QueueBox, the transport or authentication; remove it, and set any credentials in the protocol's options")
		case seen[normalName(name)]:
			return s.Errorf(path, "names a header that the destination already sends; remove it")
		}
		seen[normalName(name)] = true
	}
	return nil
}
