package webhook

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/relay"
)

type receiverSpec struct {
	// Required. How the source authenticates senders.
	Verify verifySpec `yaml:"verify"`
	// The maximum number of requests per second on each replica, plus a burst of one second's worth
	// after a pause.
	// Requests that fail verification do not count.
	// Default: No limit.
	Rate float64 `yaml:"rate"`
	// If `true`, the source answers 200 instead of 202, for senders that count 202 as a failure.
	Always200 bool `yaml:"always-200"`
	// Query parameters to store, such as `[order]`. Each becomes the attribute `query-NAME`, in
	// lowercase, and expressions read it as `headers["query-order"]`. No other parameter is stored,
	// even with a rejected event. Only the scheme `twilio` verifies the query.
	KeepQuery []string `yaml:"keep-query"`
}

// receiver verifies the requests of one source and stores them.
type receiver struct {
	scheme scheme
	// limiter is nil if the rate is unlimited.
	limiter *rate.Limiter
	// always200 is for senders that count status 202 as a failure.
	always200 bool
	keepQuery keptQuery
}

func newReceiver(s *relay.Section) (relay.Receiver, error) {
	var spec receiverSpec
	err := s.Decode(&spec)
	if err != nil {
		return nil, err
	}
	r := &receiver{always200: spec.Always200}
	switch {
	case spec.Rate >= 0.001 && spec.Rate <= 1e9:
		r.limiter = rate.NewLimiter(rate.Limit(spec.Rate), int(math.Ceil(spec.Rate)))
	case spec.Rate != 0:
		return nil, s.Errorf("rate", "is %v; use 0.001 to 1000000000 requests per second, or 0 for no limit", spec.Rate)
	}
	if r.keepQuery, err = parseKeptQuery(s, spec.KeepQuery); err != nil {
		return nil, err
	}
	r.scheme, err = parseScheme(s, &spec.Verify)
	return r, err
}

// response is the result of a request. Its exported fields are the response body.
type response struct {
	Status  relay.Status `json:"status"`
	Reason  string       `json:"reason,omitempty"`
	Message string       `json:"message,omitempty"`

	code       int
	retryAfter time.Duration
	// unverified says why a refused request is not known to be genuine. Only the operator may see it.
	unverified error
}

func rejected(code int, reason, message string, retryAfter time.Duration) response {
	return response{Status: relay.StatusRejected, Reason: reason, Message: message, code: code, retryAfter: retryAfter}
}

func (r *receiver) ServeWebhook(w http.ResponseWriter, req *http.Request, s *relay.Source) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	body, resp := r.admit(req, s.MaxBodyBytes())
	switch admitted := resp.Status != relay.StatusRejected; {
	case r.scheme.handshake != nil && r.scheme.handshake(w, body, admitted):
		return
	case admitted:
		resp = responseTo(s.Accept(req.Context(), r.event(req, body)))
	case resp.unverified != nil:
		if req.Header.Get(r.scheme.header) == "" && req.Header.Get(r.scheme.otherHeader) == "" {
			resp.unverified = fmt.Errorf("%w (%w)", resp.unverified, relay.ErrAnonymous)
		}
		s.ReportUnverified(req.Context(), resp.Reason, resp.unverified)
	default:
		s.ReportRefused(req.Context(), resp.Reason, errors.New(resp.Message))
	}

	if resp.code < http.StatusMultipleChoices && r.scheme.acknowledge != nil {
		r.scheme.acknowledge(w)
		return
	}

	if r.always200 && resp.code == http.StatusAccepted {
		resp.code = http.StatusOK
	}
	if resp.retryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(resp.retryAfter.Seconds()))))
	}

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(resp.code)
	_ = json.NewEncoder(w).Encode(resp) // if the write fails, the sender retries
}

// Verifies implements relay.Webhook. Only the scheme "none" has no header.
func (r *receiver) Verifies() bool { return r.scheme.header != "" }

// admit reads and verifies a request. The response is empty unless it is a rejection. Only
// verified requests count toward the rate limit, so forged ones cannot exhaust it.
func (r *receiver) admit(req *http.Request, limit int64) ([]byte, response) {
	unauthenticated := func(err error) response {
		resp := rejected(http.StatusUnauthorized, relay.CodeUnauthenticated, "the "+r.scheme.header+" header is missing, wrong or expired", 0)
		resp.unverified = err
		return resp
	}

	if !r.scheme.signsBody {
		if err := r.scheme.verify(req, nil); err != nil {
			return nil, unauthenticated(err)
		}
	}

	if req.ContentLength > limit {
		return nil, r.tooLarge(req, req.Body, limit)
	}
	// The buffer grows as bytes arrive, so a false Content-Length reserves no memory.
	body, err := io.ReadAll(io.LimitReader(req.Body, limit+1))
	if err != nil {
		resp := rejected(http.StatusServiceUnavailable, "incomplete_body", "the server could not read the whole body; send the request again", time.Second)
		if r.scheme.signsBody {
			resp.unverified = errIncomplete
		}
		return nil, resp
	}
	if int64(len(body)) > limit {
		return nil, r.tooLarge(req, io.MultiReader(bytes.NewReader(body), req.Body), limit)
	}

	if r.scheme.signsBody {
		if err := r.scheme.verify(req, body); err != nil {
			return body, unauthenticated(err)
		}
	}

	if r.limiter != nil && !r.limiter.Allow() {
		interval := time.Duration(float64(time.Second) / float64(r.limiter.Limit()))
		return nil, rejected(http.StatusTooManyRequests, "rate_limited", "the source's rate limit is exceeded; retry later", interval)
	}
	return body, response{}
}

// A refused body is still verified up to these sizes. The second applies to a scheme that needs the
// whole body in memory. GitHub sends up to 25 MB.
const (
	maxStreamedBytes = 32 << 20
	maxBufferedBytes = 4 << 20
)

// A meteredBody counts the bytes that are read toward the listener's memory limit.
type meteredBody interface {
	// Unmeter declares that the reader keeps none of the remaining bytes.
	Unmeter()
}

// tooLarge refuses an oversized request. It still checks the signature, because only that
// tells a lost event from a stranger's request.
func (r *receiver) tooLarge(req *http.Request, body io.Reader, limit int64) response {
	message := fmt.Sprintf("the body is larger than %d bytes (--max-payload-bytes)", limit)
	resp := rejected(http.StatusRequestEntityTooLarge, relay.CodeTooLarge, message, 0)
	if !r.scheme.signsBody { // admit has verified the headers
		return resp
	}
	if err := r.verifyOversized(req, body); err != nil {
		resp.unverified = fmt.Errorf("%s, and %w", message, err)
	}
	return resp
}

func (r *receiver) verifyOversized(req *http.Request, body io.Reader) error {
	switch streams := r.scheme.verifyStream != nil; {
	case streams && req.ContentLength <= maxStreamedBytes:
		if metered, ok := req.Body.(meteredBody); ok {
			metered.Unmeter()
		}
		return r.scheme.verifyStream(req, io.LimitReader(body, maxStreamedBytes))
	case !streams && req.ContentLength <= maxBufferedBytes:
		whole, err := io.ReadAll(io.LimitReader(body, maxBufferedBytes))
		if err != nil {
			return errIncomplete
		}
		return r.scheme.verify(req, whole)
	default:
		return errors.New("too large to verify")
	}
}

// responseTo converts the results of [relay.Source.Accept] to an HTTP response (IN1).
func responseTo(status relay.Status, err error) response {
	switch {
	case err == nil && status == relay.StatusDuplicate:
		return response{Status: status, code: http.StatusOK}
	case err == nil:
		return response{Status: status, code: http.StatusAccepted}
	}
	if rejection, ok := errors.AsType[*relay.Rejection](err); ok {
		return response{Status: "kept", Reason: rejection.Code, Message: rejection.Message, code: http.StatusAccepted}
	}
	// Do not send the text of err to the webhook's sender, because it describes the server's
	// internals.
	failure := api.AsError(err)
	delay := max(failure.RetryDelay(), time.Second)
	if failure.Reason == api.ReasonQueueFull {
		return rejected(http.StatusTooManyRequests, "queue_full", "the queue is full; retry later", delay)
	}
	return rejected(http.StatusServiceUnavailable, "unavailable", "the server cannot store the event now; retry later", delay)
}

// MayResend implements [relay.Resender].
func (r *receiver) MayResend() bool { return !r.scheme.sendsOnce }

// Identify implements [relay.Identifier].
func (r *receiver) Identify(e *relay.Event) (id, topic string) {
	if r.scheme.identify == nil {
		return "", ""
	}
	return r.scheme.identify(content{fieldsOf(e.Body, e.Headers), func(name string) string { return e.Headers[name] }, ""})
}

func (r *receiver) event(req *http.Request, body []byte) *relay.Event {
	h := req.Header
	e := &relay.Event{Body: body, ContentType: h.Get("Content-Type"), Headers: make(map[string]string, len(h))}
	for name, values := range h {
		switch name = strings.ToLower(name); name {
		case "webhook-signature", "svix-signature", "stripe-signature", "x-hub-signature", "x-hub-signature-256", "x-api-key": // omit credentials
		default:
			e.Headers[name] = strings.Join(values, ", ")
		}
	}
	delete(e.Headers, strings.ToLower(r.scheme.header))
	relay.SetEnvelope(e.Headers, map[string]string{"http-host": req.Host})
	r.keepQuery.apply(e.Headers, req.URL.RawQuery)

	if r.scheme.identify != nil {
		e.DeliveryID, e.Topic = r.scheme.identify(content{fieldsOf(body, e.Headers), h.Get, req.URL.RawQuery})
	}
	e.DeliveryID = cmp.Or(e.DeliveryID, h.Get("Idempotency-Key"))
	e.BrokerID = h.Get("X-Message-Id")
	return e
}
