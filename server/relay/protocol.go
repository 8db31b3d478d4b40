package relay

import (
	"context"
	"net/http"
	"time"

	"github.com/queuebox/queuebox/server/relay/expr"
)

// Protocol connects the relay to one kind of external system (peer), such as Kafka.
//
// NewSender and NewReceiver validate a section of the configuration and build a Sender or Receiver
// from it. They MUST NOT use the network, because an unreachable peer must not affect startup. They
// MUST NOT start goroutines, because the relay may discard their result without closing it.
type Protocol struct {
	// Name is the protocol's key in the configuration of a source or destination.
	Name        string
	NewSender   func(*Section) (Sender, error)
	NewReceiver func(*Section) (Receiver, error)
	// TextHeaders reports that header names and values must be valid in HTTP. If a message has an
	// invalid header, the relay dead-letters the message without calling the Sender.
	TextHeaders bool
	// CloudEventsPrefix is the prefix, such as "ce-", of the headers that carry CloudEvents
	// attributes in binary content mode.
	CloudEventsPrefix string
	// EnvelopePrefix is the prefix, such as "amqp-", of the headers under which a Receiver passes on
	// the parts of a message that are neither its body nor its headers. See [SetEnvelope].
	EnvelopePrefix string
}

// Sender delivers messages to one destination. It MUST be safe for concurrent use.
type Sender interface {
	// Address describes where Send would deliver d, such as a URL or a topic. It MUST NOT use the
	// network or reveal a secret.
	Address(d *Delivery) (string, error)
	// AddressKey distinguishes the addresses that a template produces, so that the failures of one are
	// reported although others succeed. It returns "" for a fixed address. The relay never shows the result.
	AddressKey(d *Delivery) string
	// Send MUST return nil only after the peer has acknowledged the message, and MUST return
	// promptly when ctx ends. A [*SendError] selects what happens to the message. Any other error
	// causes a retry.
	Send(ctx context.Context, d *Delivery) error
	// Close releases the connections. It is called once, after the last Send has returned.
	Close()
}

// Delivery is one attempt to send a message.
type Delivery struct {
	// ID is the same for every attempt of a message, including after a redrive.
	ID string
	// Key is the key with which the message arrived from Kafka, which need not be text, or else its
	// ordering key.
	Key  string
	Body []byte
	// ContentEncoding names the compression of Body, such as "gzip".
	ContentType, ContentEncoding string
	// EmptyKey and Tombstone are as in [Event].
	EmptyKey, Tombstone bool
	// Headers combines the relay's own headers, the configured headers and the allowed
	// attributes. Credentials, signatures and the content's type and encoding are not included. A
	// Sender may modify the map.
	Headers map[string]string
	// Repeated has the separate values of those Headers that arrived more than once.
	Repeated map[string][]string
	// Input is the message as it was before the destination's transform. A Sender uses it to render
	// templates.
	Input *expr.Input
	// StatusCode is set by a Sender that has received an HTTP response.
	StatusCode int
}

// Values returns the values of one of the Headers, for a protocol that can repeat a header.
func (d *Delivery) Values(name string) []string {
	if values, ok := d.Repeated[name]; ok {
		return values
	}
	return []string{d.Headers[name]}
}

// SendError describes a failed delivery. If only Err is set, the relay retries the message
// according to its queue's policy.
type SendError struct {
	// Err is stored as the message's last error. The relay removes configured secrets from its text.
	Err error
	// DeadCode, if set, dead-letters the message with this reason code.
	DeadCode string
	// Unreachable reports a failure to connect or log in to the peer, which holds the whole destination
	// for a few seconds. It MUST NOT be set for a failure that depends on the message or its address.
	Unreachable bool
	// RetryAfter, if positive, postpones the retry. During that time, this replica also holds the
	// message's group, or the whole destination if the message has no group.
	RetryAfter time.Duration
	// Unroutable reports that the address leads nowhere, so the destination's option of that name
	// applies. With Uncertain, it applies only if the failure lasts a few seconds, because a peer that
	// is starting can give the same answer.
	Unroutable, Uncertain bool
	// Gone reports that an unroutable address no longer exists. If all messages share the address, the
	// relay by default pauses the queue, and the attempt does not count.
	Gone bool
}

func (e *SendError) Error() string { return e.Err.Error() }

// Unwrap returns e.Err.
func (e *SendError) Unwrap() error { return e.Err }

// Reason codes of the dead letters that the relay creates. A [Rejection] also uses some of them.
const (
	// CodeExpressionFailed means that an expression, such as a filter or a transform, could not be
	// evaluated.
	CodeExpressionFailed = "expression_failed"
	// CodeInvalidHeader means that an attribute, key or content type cannot be sent as a header.
	CodeInvalidHeader = "invalid_header"
	// CodeInvalidAddress means that a template produced an unusable address, such as a URL or topic.
	CodeInvalidAddress = "invalid_address"
	// CodeTooLarge means that an outgoing message exceeds a size limit of the peer, or that an
	// incoming event exceeds a size limit of QueueBox.
	CodeTooLarge = "too_large"
	// CodeUnroutable means that the address of an outgoing message leads nowhere.
	CodeUnroutable = "unroutable"
	// CodeNoRoute means that no route of a router matches the message.
	CodeNoRoute = "no_route"
	// CodeInvalidMessage means that the peer will never accept an outgoing message. It is also used
	// when QueueBox refuses to enqueue an incoming event or a copy made by a router.
	CodeInvalidMessage = "invalid_message"
)

// Receiver reads the events of one source. It is either a [Consumer] or a [Webhook].
type Receiver any

// Consumer is a Receiver that reads from a message broker.
type Consumer interface {
	// Consume connects to the peer and passes its events to [Source.Store], in order. It MUST
	// acknowledge an event only after Store has returned nil for it. It returns when ctx ends or
	// the connection fails, and MUST release its connections first. After a failure, the relay
	// calls it again with backoff. It MUST call [Source.Connected] once it can read.
	Consume(ctx context.Context, s *Source) error
}

// Webhook is a Receiver that handles HTTP requests to /inbox/NAME, where NAME is the source's name.
type Webhook interface {
	// ServeWebhook verifies a POST request, passes it to [Source.Accept] and writes the response. It
	// MUST report an event that it refuses itself to [Source.ReportRefused] or [Source.ReportUnverified].
	ServeWebhook(w http.ResponseWriter, r *http.Request, s *Source)
	// Verifies reports whether ServeWebhook accepts only events that prove the knowledge of a secret.
	Verifies() bool
}

// Identifier is a [Webhook] that knows where its sender puts the id and type of an event.
type Identifier interface {
	// Identify returns the DeliveryID and Topic that ServeWebhook would give a sample or kept event.
	Identify(e *Event) (id, topic string)
}

// Resender is a [Webhook] that knows how its sender treats a refusal.
type Resender interface {
	// MayResend returns false if a refused event is lost until a person sends it again.
	MayResend() bool
}

// HeaderKeeper is a Receiver whose own options select headers to store as attributes.
type HeaderKeeper interface {
	// KeptHeaders returns lowercase names that the relay adds to the source's keep-headers.
	KeptHeaders() []string
}

// Event is an incoming message.
type Event struct {
	Body        []byte
	ContentType string
	// Headers has lowercase names. A Receiver MUST omit the header, if any, with which it
	// authenticated the event. The relay itself removes Authorization, Proxy-Authorization and
	// Cookie. "content-encoding" names the compression of Body. Values need not be text.
	Headers map[string]string
	// Topic and Key become the message's topic and ordering key, unless the source configures
	// expressions for them. If Headers has the CloudEvents attribute "type", it overrides Topic.
	// Key need not be text.
	Topic, Key string
	// EmptyKey reports that Key is empty rather than absent. Tombstone reports that Body is absent
	// rather than empty. Only Kafka makes these distinctions.
	EmptyKey, Tombstone bool
	// DeliveryID and BrokerID identify the event for deduplication. The relay takes the idempotency
	// key from the first of these that is present: DeliveryID, the pair of CloudEvents attributes
	// "source" and "id", or BrokerID. The source's idempotency-key option overrides all three.
	DeliveryID, BrokerID string
}
