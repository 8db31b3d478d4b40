package webhook

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/cloudevents/sdk-go/v2/event"
	cehttp "github.com/cloudevents/sdk-go/v2/protocol/http"
	"github.com/stretchr/testify/require"
)

// capture returns the URL of a peer, and the requests that it receives.
func capture(t *testing.T) (string, <-chan *http.Request) {
	t.Helper()
	requests := make(chan *http.Request, 10)
	return serve(t, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r = r.Clone(context.Background())
		r.Body = io.NopCloser(bytes.NewReader(body))
		requests <- r
	}), requests
}

func gzipped(text string) string {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return out.String()
}

func TestEnvelope_ACompressedWebhookIsVerifiedAndForwardedAsSent(t *testing.T) {
	url, requests := capture(t)
	in := startInbox(t, fmt.Sprintf(`
sources: {s: {queue: d, idempotency-key: body.id, http: {verify: {scheme: github, secrets: [{env: NEW}]}}}}
destinations: {d: {http: {url: %q%s}}}`, url, loopback))
	const text = `{"id": 1}`
	signature := func(body string) string {
		return fmt.Sprintf("X-Hub-Signature-256: sha256=%x", mac(sha256.New, newSecret, body))
	}
	in.expect(t, 401, "s", gzipped(text), "Content-Encoding: gzip", signature(text))
	for _, tt := range []struct{ body, encoding, want string }{{gzipped(text), "gzip", "gzip"}, {`{"id": 2}`, "UTF-8", ""}} {
		in.expect(t, 202, "s", tt.body, "Content-Encoding: "+tt.encoding, "Content-Type: application/json; charset=UTF-8", signature(tt.body))
		got := <-requests
		body, _ := io.ReadAll(got.Body)
		require.Equal(t, tt.body, string(body))
		require.Equal(t, tt.want, got.Header.Get("Content-Encoding"))
		require.Equal(t, "application/json; charset=UTF-8", got.Header.Get("Content-Type"))
	}
}

func TestEnvelope_APresetFindsItsIDInACompressedBody(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: stripe, secrets: [{env: NEW}]}}}}")
	const text = `{"id": "evt_1", "type": "charge.succeeded"}`
	signature := func(body string) string {
		now := time.Now().Unix()
		return fmt.Sprintf("Stripe-Signature: t=%d,v1=%x", now, mac(sha256.New, newSecret, fmt.Sprintf("%d.%s", now, body)))
	}
	in.expect(t, 202, "s", text, signature(text))
	in.expect(t, 200, "s", gzipped(text), signature(gzipped(text)), "Content-Encoding: gzip")
}

func TestEnvelope_TheCloudEventsSDKReadsWhatItSent(t *testing.T) {
	modes := map[string]func(context.Context, string, event.Event) (*http.Request, error){
		"binary": cehttp.NewHTTPRequestFromEvent,
		"structured": func(ctx context.Context, url string, e event.Event) (*http.Request, error) {
			return cehttp.NewHTTPRequestFromEvent(binding.WithForceStructured(ctx), url, e)
		},
		"batch": func(ctx context.Context, url string, e event.Event) (*http.Request, error) {
			return cehttp.NewHTTPRequestFromEvents(ctx, url, []event.Event{e})
		},
	}
	for _, format := range []string{"raw", "cloudevents"} {
		url, requests := capture(t)
		in := startInbox(t, fmt.Sprintf(`
sources: {s: {http: {verify: {scheme: none}}}}
routers: {s: {routes: [{topic: order.paid, to: [d]}]}}
destinations: {d: {format: %s, http: {url: %q%s}}}`, format, url, loopback))
		post := func(mode string, e event.Event) int {
			req, err := modes[mode](t.Context(), in.url+"s", e)
			require.NoError(t, err)
			resp, err := http.DefaultClient.Do(req)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			return resp.StatusCode
		}
		for mode := range modes {
			e := event.New()
			e.SetID(mode + " é")
			e.SetSource("/shop/a%20b")
			e.SetType("order.paid")
			e.SetSubject(`50% "off"`)
			e.SetTime(time.Unix(1, 123456789).UTC())
			e.SetExtension("tenant", "acme")
			e.SetExtension("count", 3)
			require.NoError(t, e.SetData("application/octet-stream", []byte("\x00\xff")))
			require.Equal(t, http.StatusAccepted, post(mode, e), mode)
			got, err := cehttp.NewEventFromHTTPRequest(<-requests)
			require.NoError(t, err, mode)
			got.DataBase64 = e.DataBase64 // only selects the JSON member for the data
			require.Equal(t, e.String(), got.String(), mode)
			for other := range modes {
				require.Equal(t, http.StatusOK, post(other, e), "%s, then %s", mode, other)
			}
		}
	}
}
