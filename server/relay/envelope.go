package relay

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/compression"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// What a receiver needs to understand an event is stored in attributes, which routers copy, workers
// read and producers can set.
const (
	// keyAttribute holds the key if the ordering key cannot: it is empty, binary or too long.
	keyAttribute = "kafka-key"
	// eventPrefix precedes the name of a CloudEvents attribute, whatever the protocol and mode.
	eventPrefix = "ce-"
	// binarySuffix follows the name of an attribute whose value is not text.
	binarySuffix = "-base64"
	// lengthsSuffix follows the name of a repeated header. The value lists the lengths in bytes of
	// the header's values, which may themselves contain valueSeparator.
	lengthsSuffix  = ":lengths"
	valueSeparator = ", "
)

// The media types of a CloudEvent in structured mode, and of a list of them.
const (
	StructuredType = "application/cloudevents+json"
	batchType      = "application/cloudevents-batch+json"
)

func hasType(contentType, want string) bool {
	mediaType, _, _ := strings.Cut(contentType, ";")
	return strings.EqualFold(strings.TrimSpace(mediaType), want)
}

func isEventAttribute(name string) bool {
	return httpguts.ValidHeaderFieldName(name) && name == strings.ToLower(name)
}

// AddHeader adds a header to those of an [Event]. As in HTTP, it joins the values of a repeated
// header with commas, and it records where each one ends. For a header that cannot be a list, the
// last value wins.
func AddHeader(headers map[string]string, name, value string) {
	name = strings.ToLower(name)
	single := name == "traceparent" || strings.HasPrefix(name, "content-") || strings.HasPrefix(normalName(name), eventPrefix)
	if earlier, ok := headers[name]; ok && !single {
		lengths := cmp.Or(headers[name+lengthsSuffix], strconv.Itoa(len(earlier)))
		headers[name+lengthsSuffix] = lengths + "," + strconv.Itoa(len(value))
		value = earlier + valueSeparator + value
	}
	headers[name] = value
}

// splitValues separates the values that AddHeader joined. It returns nil if the lengths do not
// describe them.
func splitValues(joined, lengths string) (values []string) {
	rest := joined + valueSeparator
	for length := range strings.SplitSeq(lengths, ",") {
		n, err := strconv.Atoi(length)
		if err != nil || n < 0 || n > len(rest) || !strings.HasPrefix(rest[n:], valueSeparator) {
			return nil
		}
		values = append(values, rest[:n])
		rest = rest[n+len(valueSeparator):]
	}
	if rest != "" {
		return nil
	}
	return values
}

// SetEnvelope adds the nonempty fields of a protocol's envelope to the headers of an [Event]. It
// removes the sender's own headers with the name of any field, so that none can pose as a value
// that the peer has assigned or verified.
func SetEnvelope(headers, fields map[string]string) {
	for name, value := range fields {
		delete(headers, name)
		delete(headers, name+lengthsSuffix)
		if value != "" {
			headers[name] = value
		}
	}
}

// keep stores a header that keep-headers lists. A field of the envelope can be listed without its
// prefix, as "reply_to" for "amqp-reply-to", but a header of that name takes precedence.
func (s *Source) keep(attributes, headers map[string]string, name string) {
	value, ok := headers[name]
	if !ok && s.protocol.EnvelopePrefix != "" {
		value, ok = headers[s.protocol.EnvelopePrefix+normalName(name)]
	}
	if !ok {
		return
	}
	setAttribute(attributes, name, value)
	if lengths := headers[name+lengthsSuffix]; splitValues(value, lengths) != nil {
		attributes[name+lengthsSuffix] = lengths
	}
}

// setAttribute stores a value that need not be text.
func setAttribute(attributes map[string]string, name, value string) {
	if !utf8.ValidString(value) || strings.ContainsRune(value, 0) {
		name += binarySuffix
		value = base64.StdEncoding.EncodeToString([]byte(value))
	}
	attributes[name] = value
}

// attribute returns a value that setAttribute stored.
func attribute(attributes map[string]string, name string) (string, bool) {
	if encoded, ok := attributes[name+binarySuffix]; ok {
		value, err := base64.StdEncoding.DecodeString(encoded)
		return string(value), err == nil
	}
	value, ok := attributes[name]
	return value, ok
}

// input returns the variables of the source's expressions. Its attributes are those of the message.
func (s *Source) input(e *Event) *expr.Input {
	headers := maps.Clone(e.Headers)
	attributes := map[string]string{}
	maps.DeleteFunc(headers, func(name, _ string) bool { return isCredential(name) })
	for _, name := range s.keepHeaders {
		s.keep(attributes, headers, name)
	}
	if encoding := headers[compression.Attribute]; encoding != "" {
		attributes[compression.Attribute] = encoding
	}
	if e.Tombstone {
		attributes[expr.TombstoneAttribute] = "true"
	}
	in := &expr.Input{Raw: e.Body, ContentType: e.ContentType, Attributes: attributes, Headers: headers, Key: e.Key}
	event := headers
	prefix := strings.ToLower(s.protocol.CloudEventsPrefix)
	if hasType(e.ContentType, StructuredType) {
		data, _ := in.Decoded()
		event = eventAttributes(data)
		prefix = ""
	}
	for name, value := range event {
		if name, ok := strings.CutPrefix(name, prefix); ok && isEventAttribute(name) {
			setAttribute(attributes, eventPrefix+name, value)
		}
	}
	in.Topic = cmp.Or(attributes[eventPrefix+"type"], e.Topic)
	return in
}

// IsCloudEvent reports whether data is a CloudEvent in the JSON format.
func IsCloudEvent(data []byte) bool {
	if !bytes.Contains(data, []byte(`"specversion"`)) {
		return false
	}
	event := eventAttributes(data)
	return event["specversion"] != "" && event["id"] != "" && event["source"] != "" && event["type"] != ""
}

// eventAttributes returns the attributes that a structured CloudEvent would have as headers in
// binary mode.
func eventAttributes(data []byte) map[string]string {
	var members map[string]json.RawMessage
	_ = json.Unmarshal(data, &members)
	event := map[string]string{}
	for name, text := range members {
		if name == "data" || name == "data_base64" || name == "datacontenttype" || strings.ContainsAny(string(text[:1]), "n[{") {
			continue
		}
		value := string(text) // a number or boolean, unless it decodes as a string
		_ = json.Unmarshal(text, &value)
		event[name] = value
	}
	return event
}

// split returns the events of a CloudEvents batch. It returns false for any other event, and for a
// malformed batch, which convert rejects.
func split(e *Event) ([]Event, bool) {
	if !hasType(e.ContentType, batchType) {
		return nil, false
	}
	var items []json.RawMessage
	data, _ := (&expr.Input{Raw: e.Body, Attributes: e.Headers}).Decoded()
	if json.Unmarshal(data, &items) != nil || items == nil || len(items) > api.MaxBatchItems {
		return nil, false
	}
	events := make([]Event, len(items))
	headers := maps.Clone(e.Headers)
	delete(headers, compression.Attribute)
	for i, item := range items {
		events[i] = Event{Body: item, ContentType: StructuredType, Headers: headers, Topic: e.Topic, Key: e.Key, EmptyKey: e.EmptyKey}
		if e.BrokerID != "" {
			events[i].BrokerID = fmt.Sprintf("%s/%d", e.BrokerID, i)
		}
	}
	return events, true
}

// maxInflating limits the compressed CloudEvents that a webhook source holds in decompressed form.
const maxInflating = 4

// needsInflating reports whether a source must decompress e, whatever its expressions read.
func needsInflating(e *Event) bool {
	return e.Headers[compression.Attribute] != "" && (hasType(e.ContentType, StructuredType) || hasType(e.ContentType, batchType))
}

// acceptBatch accepts the events of a batch in order. If it fails midway, the sender repeats the
// batch, and the events that were stored are duplicates.
func (s *Source) acceptBatch(ctx context.Context, events []Event) (Status, error) {
	var rejection error
	result := StatusFiltered
	for i := range events {
		status, err := s.accept(ctx, &events[i])
		if _, ok := errors.AsType[*Rejection](err); ok {
			rejection = err
		} else if err != nil {
			return status, err
		} else if result != StatusStored && status != StatusFiltered {
			result = status
		}
	}
	if rejection != nil {
		return StatusRejected, rejection
	}
	return result, nil
}

// unbatched returns the events of a CloudEvents batch, or else e alone.
func unbatched(e *Event) []Event {
	if batch, ok := split(e); ok {
		return batch
	}
	return []Event{*e}
}
