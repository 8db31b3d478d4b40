package console

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// enqueuePage is the data of the enqueue form.
type enqueuePage struct {
	// Values holds the content of each field, by name.
	Values map[string]string
	// Original is the message that is being copied, or one with the form's defaults.
	Original *storage.Message
	// TooLarge reports that the original's payload does not fit in a form, and is copied as it is.
	TooLarge bool
}

// newEnqueuePage fills the form, from the message that the "copy" parameter names if there is one.
func (c *console) newEnqueuePage(r *request) (*enqueuePage, error) {
	m := storage.Message{Payload: []byte("{}"), ContentType: "application/json"}
	values := map[string]string{}
	if id := r.Param("copy"); id != "" {
		var err error
		m, err = c.Admin.GetMessage(r.ctx, r.caller, admin.GetRequest{Target: api.Target{Queue: r.Queue, MessageID: id}, IncludePayload: true})
		if err != nil {
			return nil, err
		}
		// The original still holds its own key. This one makes a second submission harmless.
		values["idempotency_key"] = "copy-of-" + id
		values["priority"] = strconv.Itoa(int(m.Priority))
	}

	values["task"] = m.Task()
	values["content_type"] = m.ContentType
	values["ordering_key"] = m.OrderingKey
	values["group_key"] = m.GroupKey

	attributes := maps.Clone(m.Attributes)
	delete(attributes, storage.TaskAttribute)
	if len(attributes) > 0 {
		text, _ := json.Marshal(attributes) // cannot fail for strings
		values["attributes"] = string(text)
	}

	page := &enqueuePage{Values: values, Original: &m, TooLarge: len(m.Payload) > maxTextBytes}
	switch {
	case page.TooLarge:
	case isText(m.Payload):
		values["payload"] = string(m.Payload)
	default:
		values["payload"] = base64.StdEncoding.EncodeToString(m.Payload)
		values["encoding"] = "base64"
	}
	return page, nil
}

func (c *console) enqueueForm(r *request) error {
	page, err := c.newEnqueuePage(r)
	if err != nil {
		return err
	}
	return c.show(r, "enqueue", page)
}

func (c *console) enqueue(r *request) error {
	page, err := c.newEnqueuePage(r)
	if err != nil {
		return err
	}
	for name := range r.http.Form {
		page.Values[name] = r.Param(name)
	}
	m, err := page.message(cmp.Or(r.Queue, r.Param("name")))
	if err != nil {
		return c.reject(r, err, "enqueue", page)
	}
	var audited []any
	if r.Param("copy") != "" {
		audited = []any{"copy_of", wireid.Message(page.Original.Ref)}
	}
	res, err := c.Broker.EnqueueOne(r.ctx, r.caller, m)
	if err != nil {
		c.Access.AuditAction(r.ctx, r.caller.Principal, "Enqueue", m.Queue, err, audited...)
		return c.reject(r, err, "enqueue", page)
	}
	id := wireid.Message(res.Items[0].Ref)
	done := "enqueued"
	if res.Items[0].Status == storage.EnqueueDuplicate {
		done = "duplicate"
	}
	c.Access.AuditAction(r.ctx, r.caller.Principal, "Enqueue", m.Queue, nil, slices.Concat(audited, []any{"message_id", id, "status", done})...)
	return c.finish(r, m.Queue, link("/message", "queue", m.Queue, "id", id, "done", done))
}

// message converts the form's values to a message.
func (p *enqueuePage) message(queue string) (storage.NewMessage, error) {
	v := p.Values
	m, ok := p.Original.Copy(storage.CopyReplayed)
	if !ok {
		return m, api.InvalidField(api.ReasonInvalidArgument, "copy", "is a callback, whose copy would not wait for its batch; redrive it instead")
	}
	m.Queue = queue
	m.ContentType = unlessEdited(m.ContentType, v["content_type"])
	m.OrderingKey = unlessEdited(m.OrderingKey, v["ordering_key"])
	m.GroupKey = unlessEdited(m.GroupKey, v["group_key"])
	m.IdempotencyKey = v["idempotency_key"]
	m.ReplacePending = m.ReplacePending && m.OrderingKey == p.Original.OrderingKey
	var err error
	m.Delay, err = duration.Parse(cmp.Or(v["delay"], "0"))
	if err != nil {
		return m, api.InvalidField(api.ReasonInvalidArgument, "delay", "%v", err)
	}
	priority, err := strconv.ParseInt(cmp.Or(v["priority"], "0"), 10, 32)
	if err != nil {
		return m, api.InvalidField(api.ReasonInvalidArgument, "priority", "is %q; use a whole number", v["priority"])
	}
	m.Priority = int32(priority)
	m.Attributes, err = p.attributes()
	if err != nil {
		return m, err
	}
	m.Payload, err = p.payload()
	return m, err
}

func (p *enqueuePage) attributes() (map[string]string, error) {
	attributes := map[string]string{}
	err := json.Unmarshal([]byte(cmp.Or(strings.TrimSpace(p.Values["attributes"]), "{}")), &attributes)
	if err != nil || attributes == nil {
		return nil, api.InvalidField(api.ReasonInvalidArgument, "attributes", `is not a JSON object of strings, such as {"tenant": "acme"}`)
	}
	if task := unlessEdited(p.Original.Task(), p.Values["task"]); task != "" {
		attributes[storage.TaskAttribute] = task
	}
	return attributes, nil
}

func (p *enqueuePage) payload() ([]byte, error) {
	if p.TooLarge {
		return p.Original.Payload, nil
	}
	if p.Values["encoding"] == "base64" {
		data, err := base64.StdEncoding.DecodeString(p.Values["payload"])
		if err != nil {
			return nil, api.InvalidField(api.ReasonInvalidArgument, "payload", "is not valid base64 (%v); correct it or change the encoding", err)
		}
		return data, nil
	}
	// Browsers submit every line break as CRLF, so an unedited payload can differ from the original.
	lineBreaks := strings.NewReplacer("\r\n", "\n", "\r", "\n")
	data := []byte(lineBreaks.Replace(p.Values["payload"]))
	if p.Values["copy"] != "" && bytes.Equal(data, []byte(lineBreaks.Replace(string(p.Original.Payload)))) {
		return p.Original.Payload, nil
	}
	err := json.Unmarshal(data, new(json.RawMessage))
	if err != nil && p.Values["content_type"] == "application/json" {
		return nil, api.InvalidField(api.ReasonInvalidArgument, "payload", "is not valid JSON (%v); correct it or change the content type", err)
	}
	return data, nil
}
