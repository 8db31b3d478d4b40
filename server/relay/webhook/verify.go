package webhook

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha1" //nolint:gosec // the attacks on SHA-1 do not apply to an HMAC
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/queuebox/queuebox/server/relay"
)

// timestampTolerance is the largest accepted difference between a signed timestamp and the clock.
// The libraries of Stripe, Svix and Slack use the same value.
const timestampTolerance = 5 * time.Minute

type verifySpec struct {
	// Required. One of the [schemes](#schemes).
	Scheme string `yaml:"scheme"`
	// A list of [secrets](relay.md#secrets), any of which is accepted. Required unless the scheme is
	// `none`.
	Secrets []relay.Secret `yaml:"secrets"`
	// The header to verify. Required for `hmac`; optional for `api-key`.
	Header string `yaml:"header"`
	// For `hmac`: `sha256`, `sha512` or `sha1`.
	// Default: `sha256`.
	Algorithm string `yaml:"algorithm"`
	// For `hmac`: `hex` or `base64`.
	// Default: `hex`.
	Encoding string `yaml:"encoding"`
	// For `hmac`: text that precedes a signature in the header.
	Prefix string `yaml:"prefix"`
	// For `hmac`: the signed text, which is the body alone or has `{timestamp}` and ends in `{body}`.
	// Default: `"{body}"`.
	Signed string `yaml:"signed"`
	// For `hmac`: the header that holds the timestamp in Unix seconds.
	// Default: `verify.header`.
	TimestampHeader string `yaml:"timestamp-header"`
	// For `hmac`: text that precedes the timestamp in its header.
	TimestampPrefix string `yaml:"timestamp-prefix"`
	// For [`twilio`](#twilio): the URL that Twilio calls, if a proxy changes it.
	URL string `yaml:"url"`
}

// scheme authenticates requests. The scheme of a preset also sets the optional functions.
type scheme struct {
	// header carries the signature or credential.
	header string
	// otherHeader, if set, also shows that a request claims to come from the provider.
	otherHeader string
	// verify returns nil if a request is authentic. Its error is for the operator and quotes nothing
	// from the request. It compares secret values in constant time, and ignores body unless signsBody
	// is set.
	verify    func(r *http.Request, body []byte) error
	signsBody bool
	// verifyStream, if set, is like verify for a body that is too large to hold in memory.
	verifyStream func(r *http.Request, body io.Reader) error
	// sendsOnce is set if the provider does not repeat a refused request.
	sendsOnce bool
	// identify returns the id by which the relay detects duplicates, and the event's type.
	identify func(content) (id, topic string)
	// handshake answers a request that tests the endpoint, and reports whether it was one.
	handshake func(w http.ResponseWriter, body []byte, verified bool) bool
	// acknowledge replaces the response to an accepted event.
	acknowledge func(http.ResponseWriter)
}

func parseScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	var build func(*relay.Section, *verifySpec) (scheme, error)
	switch v.Scheme {
	case "github":
		build = githubScheme
	case "stripe":
		build = stripeScheme
	case "svix", "standard-webhooks":
		build = svixScheme
	case "slack":
		build = slackScheme
	case "twilio":
		build = twilioScheme
	case "hmac":
		build = hmacScheme
	}

	switch {
	case build == nil && !slices.Contains([]string{"bearer", "api-key", "none"}, v.Scheme):
		return scheme{}, s.Errorf("verify.scheme", "is %q; use github, stripe, svix, standard-webhooks, slack, twilio, hmac, bearer, api-key or none", v.Scheme)
	case v.Scheme == "none" && len(v.Secrets) > 0:
		return scheme{}, s.Errorf("verify.secrets", `must be empty when verify.scheme is "none"; remove the secrets or choose another scheme`)
	case v.Scheme != "none" && len(v.Secrets) == 0:
		return scheme{}, s.Errorf("verify.secrets", "list at least one secret, such as [{env: WEBHOOK_SECRET}]")
	case v.Scheme != "hmac" && v.Algorithm+v.Encoding+v.Prefix+v.Signed+v.TimestampHeader+v.TimestampPrefix != "":
		return scheme{}, s.Errorf("verify", "algorithm, encoding, prefix, signed, timestamp-header and timestamp-prefix apply only to the scheme hmac")
	case v.Scheme != "twilio" && v.URL != "":
		return scheme{}, s.Errorf("verify.url", "applies only to the scheme twilio")
	case v.Scheme != "hmac" && v.Scheme != "api-key" && v.Header != "":
		return scheme{}, s.Errorf("verify.header", "applies only to the schemes hmac and api-key")
	case (v.Scheme == "hmac" || v.Header != "") && !httpguts.ValidHeaderFieldName(v.Header):
		return scheme{}, s.Errorf("verify.header", "is %q; use the name of a header, such as X-Signature", v.Header)
	case v.Scheme == "bearer":
		return tokenScheme("Authorization", "Bearer ", v.Secrets), nil
	case v.Scheme == "api-key":
		return tokenScheme(cmp.Or(v.Header, "X-API-Key"), "", v.Secrets), nil
	case v.Scheme == "none":
		return scheme{verify: func(*http.Request, []byte) error { return nil }}, nil
	}
	return build(s, v)
}

var errMismatch = errors.New("the signature or credential matches no secret; check that verify.secrets has the sender's secret")

var errIncomplete = errors.New("the body did not arrive in full")

func malformed(header string) error {
	return fmt.Errorf("the %s header is missing or malformed; check the option verify, and that the sender has a secret", header)
}

// checkTimestamp checks a time in Unix seconds. Call it after verifying the signature, so that only
// the real sender or a replay can make the log blame the clock.
func checkTimestamp(text string) error {
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return errors.New("the signed timestamp is not a number of seconds")
	}
	if offset := time.Since(time.Unix(seconds, 0)).Abs(); offset > timestampTolerance {
		return fmt.Errorf("the signature is right, but its timestamp is %v from this server's clock, and the limit is %v; check the clock",
			offset.Round(time.Second), timestampTolerance)
	}
	return nil
}

// checkSignatures fails unless any signature is the HMAC of prefix and body under any key.
func checkSignatures(keys [][]byte, algorithm func() hash.Hash, signatures [][]byte, prefix string, body io.Reader) error {
	macs := make([]hash.Hash, len(keys))
	writers := make([]io.Writer, len(keys))
	for i, key := range keys {
		macs[i] = hmac.New(algorithm, key)
		_, _ = macs[i].Write([]byte(prefix)) // a hash returns no error
		writers[i] = macs[i]
	}
	if _, err := io.Copy(io.MultiWriter(writers...), body); err != nil {
		return errIncomplete
	}
	for _, mac := range macs {
		want := mac.Sum(nil)
		if slices.ContainsFunc(signatures, func(got []byte) bool { return hmac.Equal(got, want) }) {
			return nil
		}
	}
	return errMismatch
}

// keysOf returns the secrets as HMAC keys.
func keysOf(secrets []relay.Secret) [][]byte {
	keys := make([][]byte, len(secrets))
	for i, secret := range secrets {
		keys[i] = []byte(secret.Value())
	}
	return keys
}

// streamScheme returns a scheme that reads the body once, from start to end.
func streamScheme(header string, verify func(*http.Request, io.Reader) error) scheme {
	return scheme{header: header, signsBody: true, verifyStream: verify, verify: func(r *http.Request, body []byte) error {
		return verify(r, bytes.NewReader(body))
	}}
}

// hmacScheme verifies a header that holds HMACs of the body, or of a timestamp and the body.
func hmacScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	algorithm := hashNamed(v.Algorithm)
	decode := decoderNamed(v.Encoding)
	signed, endsWithBody := strings.CutSuffix(cmp.Or(v.Signed, "{body}"), "{body}")
	timed := v.TimestampHeader+v.TimestampPrefix != ""
	timestampHeader := cmp.Or(v.TimestampHeader, v.Header)
	switch {
	case algorithm == nil:
		return scheme{}, s.Errorf("verify.algorithm", "is %q; use sha1, sha256 or sha512", v.Algorithm)
	case decode == nil:
		return scheme{}, s.Errorf("verify.encoding", "is %q; use hex or base64", v.Encoding)
	case !endsWithBody || timed != strings.Contains(signed, "{timestamp}") || strings.Contains(strings.ReplaceAll(signed, "{timestamp}", ""), "{"):
		return scheme{}, s.Errorf("verify.signed", `is %q; use "{body}", or text such as "{timestamp}.{body}" with timestamp-header or timestamp-prefix`, v.Signed)
	case !httpguts.ValidHeaderFieldName(timestampHeader):
		return scheme{}, s.Errorf("verify.timestamp-header", "is %q; use the name of a header, such as X-Timestamp", timestampHeader)
	}

	keys := keysOf(v.Secrets)
	return streamScheme(v.Header, func(r *http.Request, body io.Reader) error {
		var signatures [][]byte
		for _, text := range itemsOf(r.Header.Get(v.Header), v.Prefix) {
			if signature, err := decode(text); err == nil {
				signatures = append(signatures, signature)
			}
		}
		timestamp := cmp.Or(itemsOf(r.Header.Get(timestampHeader), v.TimestampPrefix)...)
		switch {
		case len(signatures) == 0:
			return malformed(v.Header)
		case timed && timestamp == "":
			return malformed(timestampHeader)
		}

		err := checkSignatures(keys, algorithm, signatures, strings.ReplaceAll(signed, "{timestamp}", timestamp), body)
		if err != nil || !timed {
			return err
		}
		return checkTimestamp(timestamp)
	}), nil
}

// itemsOf returns the values that follow prefix in a header such as "t=1,v1=a,v1=b" or "ts=1;h1=a".
func itemsOf(header, prefix string) (values []string) {
	// The whole header is also an item, because prefix may contain a separator.
	for _, item := range append(strings.FieldsFunc(header, func(r rune) bool { return r == ',' || r == ';' }), header) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(item), prefix); ok && value != "" {
			values = append(values, value)
		}
	}
	return values
}

// tokenScheme verifies a header that holds a secret after a case-insensitive prefix.
func tokenScheme(header, prefix string, secrets []relay.Secret) scheme {
	// Compare fixed-size hashes, so that the duration of a comparison does not reveal the length of a
	// secret.
	hashes := make([][sha256.Size]byte, len(secrets))
	for i, secret := range secrets {
		hashes[i] = sha256.Sum256([]byte(secret.Value()))
	}
	return scheme{header: header, verify: func(r *http.Request, _ []byte) error {
		value := r.Header.Get(header)
		if len(value) <= len(prefix) || !strings.EqualFold(value[:len(prefix)], prefix) {
			return malformed(header)
		}
		got := sha256.Sum256([]byte(value[len(prefix):]))
		if !slices.ContainsFunc(hashes, func(want [sha256.Size]byte) bool { return hmac.Equal(got[:], want[:]) }) {
			return errMismatch
		}
		return nil
	}}
}

// hashNamed returns the hash that verify.algorithm selects, or nil if there is none.
func hashNamed(name string) func() hash.Hash {
	switch name {
	case "sha1":
		return sha1.New
	case "", "sha256":
		return sha256.New
	case "sha512":
		return sha512.New
	default:
		return nil
	}
}

// decoderNamed returns the decoder that verify.encoding selects, or nil if there is none.
func decoderNamed(name string) func(string) ([]byte, error) {
	switch name {
	case "", "hex":
		return hex.DecodeString
	case "base64":
		return base64.StdEncoding.DecodeString
	default:
		return nil
	}
}
