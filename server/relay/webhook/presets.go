package webhook

import (
	"bytes"
	"cmp"
	"crypto/sha1" //nolint:gosec // Twilio's choice; the attacks on SHA-1 do not apply to an HMAC
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// content is what a preset reads to identify an event.
type content struct {
	*expr.Input

	// header returns the first value of the header with a lowercase name.
	header func(name string) string
	query  string
}

// fieldsOf reads JSON or a form regardless of the Content-Type header, which no provider signs.
// The headers supply the body's encoding.
func fieldsOf(body []byte, headers map[string]string) *expr.Input {
	return &expr.Input{Raw: body, ContentType: expr.FormType, Attributes: headers}
}

// digest identifies a request by its body and another signed value.
func (c content) digest(signed string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256(append([]byte(signed+"\n"), c.Raw...)))
}

// githubScheme follows https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries.
// A ping needs no special answer, so it is stored like any other event.
func githubScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	sc, err := hmacScheme(s, &verifySpec{Secrets: v.Secrets, Header: "X-Hub-Signature-256", Prefix: "sha256="})
	sc.identify = func(c content) (id, topic string) { return c.header("x-github-delivery"), c.header("x-github-event") }
	sc.otherHeader = "X-GitHub-Delivery" // a webhook without a secret has no signature
	sc.sendsOnce = true
	return sc, err
}

// stripeScheme follows https://docs.stripe.com/webhooks#verify-manually. Snapshot events and thin
// events have the same id and type fields.
func stripeScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	sc, err := hmacScheme(s, &verifySpec{
		Secrets: v.Secrets, Header: "Stripe-Signature", Prefix: "v1=", TimestampPrefix: "t=", Signed: "{timestamp}.{body}",
	})
	sc.identify = func(c content) (id, topic string) { return c.Field("id"), c.Field("type") }
	return sc, err
}

// svixScheme follows https://docs.svix.com/receiving/verifying-payloads/how-manual. It differs from
// https://www.standardwebhooks.com only in the prefix of the headers, so both are accepted.
func svixScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	if _, err := standardKeys(s, "verify.secrets", v.Secrets); err != nil {
		return scheme{}, err
	}
	keys := make([][]byte, len(v.Secrets))
	for i, secret := range v.Secrets {
		keys[i], _ = base64.StdEncoding.DecodeString(strings.TrimPrefix(secret.Value(), "whsec_")) // standardKeys has checked it
	}

	get := func(header func(string) string, name string) string {
		return cmp.Or(header("svix-"+name), header("webhook-"+name))
	}
	sc := streamScheme("Webhook-Signature", func(r *http.Request, body io.Reader) error {
		for _, name := range []string{"signature", "id", "timestamp"} {
			if get(r.Header.Get, name) == "" {
				return fmt.Errorf("the request has no svix-%s or webhook-%[1]s header; check verify.scheme", name)
			}
		}

		var signatures [][]byte
		for item := range strings.FieldsSeq(get(r.Header.Get, "signature")) {
			text, ok := strings.CutPrefix(item, "v1,")
			if signature, err := base64.StdEncoding.DecodeString(text); ok && err == nil {
				signatures = append(signatures, signature)
			}
		}

		timestamp := get(r.Header.Get, "timestamp")
		if err := checkSignatures(keys, sha256.New, signatures, get(r.Header.Get, "id")+"."+timestamp+".", body); err != nil {
			return err
		}
		return checkTimestamp(timestamp)
	})

	sc.otherHeader = "Svix-Signature"
	sc.identify = func(c content) (id, topic string) {
		// Svix leaves the body to the sending application. These are the usual names of the type.
		return get(c.header, "id"), cmp.Or(c.Field("type"), c.Field("event_type"), c.Field("eventType"), c.Field("event"))
	}
	return sc, nil
}

// slackScheme follows https://docs.slack.dev/authentication/verifying-requests-from-slack.
func slackScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	sc, err := hmacScheme(s, &verifySpec{
		Secrets: v.Secrets, Header: "X-Slack-Signature", Prefix: "v0=",
		TimestampHeader: "X-Slack-Request-Timestamp", Signed: "v0:{timestamp}:{body}",
	})
	sc.identify = func(c content) (id, topic string) {
		// Slack retries only the requests that have an event_id.
		return cmp.Or(c.Field("event_id"), c.Field("trigger_id"), c.digest(c.header("x-slack-request-timestamp"))),
			cmp.Or(c.Field("event", "type"), c.Field("command"), c.Field("type"))
	}
	// Slack requires status 200, and would show a body to the user of a slash command.
	sc.acknowledge = func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) }
	sc.handshake = slackHandshake
	return sc, err
}

// slackHandshake answers https://docs.slack.dev/reference/events/url_verification, and the unsigned
// certificate check of https://docs.slack.dev/interactivity/implementing-slash-commands.
func slackHandshake(w http.ResponseWriter, body []byte, verified bool) bool {
	const maxBytes = 1024 // limits the parsing of unverified input; both requests are much shorter
	switch in := fieldsOf(body, nil); {
	case len(body) > maxBytes:
		return false
	case verified && in.Field("type") == "url_verification":
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{"challenge": in.Field("challenge")}) // Slack reports a failure
		return true
	default:
		return in.Field("ssl_check") == "1"
	}
}

// twilioScheme follows https://www.twilio.com/docs/usage/webhooks/webhooks-security. Twilio signs the
// URL and either the form's fields or, in the URL, a hash of the body.
func twilioScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	public, err := url.Parse(v.URL)
	if v.URL != "" && (err != nil || public.Host == "" || public.User != nil || (public.Scheme != "https" && public.Scheme != "http")) {
		return scheme{}, s.Errorf("verify.url", "use the URL that Twilio calls, without credentials, such as https://example.com/hooks/sms")
	}

	const header = "X-Twilio-Signature"
	keys := keysOf(v.Secrets)
	verify := func(r *http.Request, body []byte) error {
		signature, err := base64.StdEncoding.DecodeString(r.Header.Get(header))
		if err != nil || len(signature) == 0 {
			return malformed(header)
		}

		algorithm := sha1.New
		if len(signature) == sha256.Size { // made with a shared key instead of the auth token
			algorithm = sha256.New
		}

		fields, err := twilioFields(r.URL.Query().Get("bodySHA256"), body)
		if err != nil {
			return err
		}

		for _, address := range twilioURLs(public, r) {
			if checkSignatures(keys, algorithm, [][]byte{signature}, address, bytes.NewReader(fields)) == nil {
				return nil
			}
		}
		return fmt.Errorf("%w, and that verify.url is the URL that Twilio calls if a proxy changes its host, port or path", errMismatch)
	}

	return scheme{header: header, signsBody: true, verify: verify, sendsOnce: true, identify: identifyTwilio, acknowledge: func(w http.ResponseWriter) {
		w.Header().Set("Content-Type", "text/xml")
		_, _ = io.WriteString(w, `<?xml version="1.0" encoding="UTF-8"?><Response/>`) // TwiML that does nothing
	}}, nil
}

// twilioFields returns the text that Twilio signs after the URL. Without a hash, it reads every body
// as a form, so that no content escapes the signature.
func twilioFields(hash string, body []byte) (text []byte, _ error) {
	if hash != "" {
		if sum := sha256.Sum256(body); hash != hex.EncodeToString(sum[:]) {
			return nil, errors.New("the body does not match the URL's bodySHA256; check that no proxy changes it")
		}
		return nil, nil
	}
	form, err := expr.ParseForm(body)
	// A name is signed once per value, so a long name with many values would multiply the work.
	limit := 4*len(body) + 4096
	for _, name := range slices.Sorted(maps.Keys(form)) {
		for _, value := range slices.Compact(slices.Sorted(slices.Values(form[name]))) {
			if len(text) <= limit {
				text = append(append(text, name...), value...)
			}
		}
	}
	if err != nil || len(text) > limit {
		return nil, errors.New("the body is not a form, and the URL has no bodySHA256")
	}
	return text, nil
}

// twilioURLs returns the URLs that Twilio may have signed. Some of its products sign the port and
// others omit it. X-Forwarded-Host needs no more trust than Host: the client chooses both, and still
// needs a signature for this source's path.
func twilioURLs(public *url.URL, r *http.Request) (all []string) {
	forwarded, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Host"), ",")
	protocols := []string{"https", "http"}
	hosts := []string{r.Host, strings.TrimSpace(forwarded)}
	target := *r.URL
	if public.Host != "" {
		protocols = []string{public.Scheme}
		hosts = []string{public.Host}
		target.Path = public.Path
		target.RawPath = public.RawPath
	}

	for _, protocol := range protocols {
		var defaultPort string
		switch protocol {
		case "https":
			defaultPort = ":443"
		case "http":
			defaultPort = ":80"
		}

		for _, host := range hosts {
			if host == "" || !httpguts.ValidHostHeader(host) {
				continue
			}
			name := strings.TrimSuffix(host, ":"+(&url.URL{Host: host}).Port())
			for _, authority := range []string{host, name, name + defaultPort} {
				if address := protocol + "://" + authority + target.RequestURI(); !slices.Contains(all, address) {
					all = append(all, address)
				}
			}
		}
	}
	return all
}

// identifyTwilio does not use a SID as the id, because all callbacks about one message or call have
// the same SID. See https://www.twilio.com/docs/usage/webhooks/webhooks-connection-overrides.
func identifyTwilio(c content) (id, topic string) {
	id = cmp.Or(c.header("i-twilio-idempotency-token"), c.digest(c.query))
	if c.Field(0, "id") != "" && c.Field(1, "id") == "" { // Event Streams sends a list of one CloudEvent
		return c.Field(0, "id"), c.Field(0, "type")
	}
	status := func(subject, field string) string {
		if value := c.Field(field); value != "" {
			return subject + "." + value
		}
		return ""
	}
	return id, cmp.Or(status("message", "MessageStatus"), status("message", "SmsStatus"), c.Field("EventType"), c.Field("StatusCallbackEvent"),
		status("transcription", "TranscriptionStatus"), status("recording", "RecordingStatus"), status("call", "CallStatus"))
}
