package webhook

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"hash"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"golang.org/x/net/http/httpguts"

	"github.com/queuebox/queuebox/server/relay"
)

// timestampTolerance is the largest accepted difference between a signed timestamp and the clock
// (IN2). The Standard Webhooks library uses the same value.
const timestampTolerance = 5 * time.Minute

type verifySpec struct {
	Scheme    string         `yaml:"scheme"`
	Secrets   []relay.Secret `yaml:"secrets"`
	Header    string         `yaml:"header"`
	Algorithm string         `yaml:"algorithm"`
	Encoding  string         `yaml:"encoding"`
	Prefix    string         `yaml:"prefix"`
}

// scheme authenticates requests (IN2).
type scheme struct {
	// header carries the signature or credential.
	header string
	// verify reports whether a request is authentic. It compares secret values in constant time. It
	// ignores body unless signsBody is set.
	verify    func(h http.Header, body []byte) bool
	signsBody bool
	// deliveryID, if set, extracts the id that the sender assigned to a verified request. The relay
	// uses that id to detect duplicates (IN5).
	deliveryID func(h http.Header, body []byte) string
	// topic, if set, extracts the event's type.
	topic func(h http.Header, body []byte) string
}

func parseScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	switch {
	case !slices.Contains([]string{"standard-webhooks", "github", "stripe", "hmac", "bearer", "api-key", "none"}, v.Scheme):
		return scheme{}, s.Errorf("verify.scheme", "is %q; use standard-webhooks, github, stripe, hmac, bearer, api-key or none", v.Scheme)
	case v.Scheme == "none" && len(v.Secrets) > 0:
		return scheme{}, s.Errorf("verify.secrets", `must be empty when verify.scheme is "none"; remove the secrets or choose another scheme`)
	case v.Scheme != "none" && len(v.Secrets) == 0:
		return scheme{}, s.Errorf("verify.secrets", "list at least one secret, such as [{env: WEBHOOK_SECRET}]")
	case v.Scheme != "hmac" && v.Algorithm+v.Encoding+v.Prefix != "":
		return scheme{}, s.Errorf("verify", "algorithm, encoding and prefix apply only to the scheme hmac")
	case v.Scheme != "hmac" && v.Scheme != "api-key" && v.Header != "":
		return scheme{}, s.Errorf("verify.header", "applies only to the schemes hmac and api-key")
	case (v.Scheme == "hmac" || v.Header != "") && !httpguts.ValidHeaderFieldName(v.Header):
		return scheme{}, s.Errorf("verify.header", "is %q; use the name of a header, such as X-Signature", v.Header)
	}
	switch v.Scheme {
	case "standard-webhooks":
		keys, err := standardKeys(s, "verify.secrets", v.Secrets)
		return scheme{header: "Webhook-Signature", signsBody: true, deliveryID: fromHeader("Webhook-Id"), verify: func(h http.Header, body []byte) bool {
			return slices.ContainsFunc(keys, func(key *standardwebhooks.Webhook) bool { return key.Verify(body, h) == nil })
		}}, err
	case "github":
		github, err := hmacScheme(s, &verifySpec{Secrets: v.Secrets, Header: "X-Hub-Signature-256", Prefix: "sha256="})
		github.deliveryID, github.topic = fromHeader("X-GitHub-Delivery"), fromHeader("X-GitHub-Event")
		return github, err
	case "stripe":
		return stripeScheme(v.Secrets, time.Now), nil //nolint:forbidigo // compared only with the sender's clock
	case "hmac":
		return hmacScheme(s, v)
	case "bearer":
		return tokenScheme("Authorization", "Bearer ", v.Secrets), nil
	case "api-key":
		return tokenScheme(cmp.Or(v.Header, "X-API-Key"), "", v.Secrets), nil
	default:
		return scheme{verify: func(http.Header, []byte) bool { return true }}, nil
	}
}

func fromHeader(name string) func(http.Header, []byte) string {
	return func(h http.Header, _ []byte) string { return h.Get(name) }
}

// signedByAny reports whether any signature is the HMAC of prefix and body under any secret.
func signedByAny(secrets []relay.Secret, algorithm func() hash.Hash, signatures [][]byte, prefix string, body []byte) bool {
	return slices.ContainsFunc(secrets, func(secret relay.Secret) bool {
		mac := hmac.New(algorithm, []byte(secret.Value()))
		mac.Write([]byte(prefix))
		mac.Write(body)
		want := mac.Sum(nil)
		return slices.ContainsFunc(signatures, func(got []byte) bool { return hmac.Equal(got, want) })
	})
}

// hmacScheme verifies a header that holds an HMAC of the body.
func hmacScheme(s *relay.Section, v *verifySpec) (scheme, error) {
	algorithm := map[string]func() hash.Hash{"": sha256.New, "sha256": sha256.New, "sha512": sha512.New}[v.Algorithm]
	if algorithm == nil {
		return scheme{}, s.Errorf("verify.algorithm", "is %q; use sha256 or sha512", v.Algorithm)
	}
	decode := map[string]func(string) ([]byte, error){"": hex.DecodeString, "hex": hex.DecodeString, "base64": base64.StdEncoding.DecodeString}[v.Encoding]
	if decode == nil {
		return scheme{}, s.Errorf("verify.encoding", "is %q; use hex or base64", v.Encoding)
	}
	return scheme{header: v.Header, signsBody: true, verify: func(h http.Header, body []byte) bool {
		text, ok := strings.CutPrefix(h.Get(v.Header), v.Prefix)
		signature, err := decode(text)
		return ok && err == nil && signedByAny(v.Secrets, algorithm, [][]byte{signature}, "", body)
	}}, nil
}

// stripeScheme verifies a header of the form "t=SECONDS,v1=HEX,v1=HEX". See
// https://docs.stripe.com/webhooks#verify-manually.
func stripeScheme(secrets []relay.Secret, now func() time.Time) scheme {
	const header = "Stripe-Signature"
	verify := func(h http.Header, body []byte) bool {
		var timestamp string
		var signatures [][]byte
		for item := range strings.SplitSeq(h.Get(header), ",") {
			switch name, value, _ := strings.Cut(strings.TrimSpace(item), "="); name {
			case "t":
				timestamp = value
			case "v1":
				if signature, err := hex.DecodeString(value); err == nil {
					signatures = append(signatures, signature)
				}
			}
		}
		seconds, err := strconv.ParseInt(timestamp, 10, 64)
		return err == nil && now().Sub(time.Unix(seconds, 0)).Abs() <= timestampTolerance &&
			signedByAny(secrets, sha256.New, signatures, timestamp+".", body)
	}
	return scheme{header: header, signsBody: true, verify: verify, deliveryID: func(_ http.Header, body []byte) string { return envelopeOf(body).ID }}
}

// tokenScheme verifies a header that holds a secret after a case-insensitive prefix.
func tokenScheme(header, prefix string, secrets []relay.Secret) scheme {
	// Compare fixed-size hashes, so that the duration of a comparison does not reveal the length of a
	// secret.
	hashes := make([][sha256.Size]byte, len(secrets))
	for i, secret := range secrets {
		hashes[i] = sha256.Sum256([]byte(secret.Value()))
	}
	return scheme{header: header, verify: func(h http.Header, _ []byte) bool {
		value := h.Get(header)
		if len(value) < len(prefix) || !strings.EqualFold(value[:len(prefix)], prefix) {
			return false
		}
		got := sha256.Sum256([]byte(value[len(prefix):]))
		return slices.ContainsFunc(hashes, func(want [sha256.Size]byte) bool { return hmac.Equal(got[:], want[:]) })
	}}
}
