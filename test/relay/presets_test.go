package relay

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
)

// signedRequest is a request that presets.js prints.
type signedRequest struct {
	Source, Query, Type, Body, Topic string
	Headers                          map[string]string
	// Response is the body that the provider expects with status 200. Otherwise any 2xx will do.
	Response *string
}

func (s *signedRequest) send(t *testing.T, r *replica) (code int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, r.inbox+"/inbox/"+s.Source+s.Query, strings.NewReader(s.Body))
	require.NoError(t, err)
	req.Header.Set("Content-Type", s.Type)
	for name, value := range s.Headers {
		req.Header.Set(name, value)
	}
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(text)
}

func TestPresets_AgreeWithTheProvidersLibraries(t *testing.T) {
	t.Parallel()
	const wrong, old, current = "whsec_d3Jvbmcgc2VjcmV0", "whsec_b2xkIHNlY3JldCAg", "whsec_bmV3IHNlY3JldCAg"
	dir, config := t.TempDir(), "sources:\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "old"), []byte(old), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "current"), []byte(current), 0o600))
	for _, name := range []string{"github", "stripe", "svix", "slack", "twilio"} {
		config += fmt.Sprintf("  %s: {queue: events, http: {verify: {scheme: %[1]s, secrets: [{file: %s/current}, {file: %[2]s/old}]}}}\n", name, dir)
	}
	config += "routers: {events: {routes: [{when: 'body.text == \"café + 🎉 & a=b; 100%\"', to: [decoded]}]}}"
	var signed [3][]signedRequest
	runNode(t, &signed, "presets.js", wrong, old, current)
	require.NotEmpty(t, signed[0])
	storage := e2e.Postgres(t).URL
	first, second := startReplica(t, storage, config), startReplica(t, storage, config)

	want := map[string][2]string{}
	for i, forged := range signed[0] {
		code, _ := forged.send(t, first)
		require.Equal(t, http.StatusUnauthorized, code, forged.Topic)
		// The retry reaches another replica, after the provider has changed its secret.
		for j, r := range []*replica{first, second} {
			code, body := signed[1+j][i].send(t, r)
			if forged.Response != nil {
				require.Equal(t, http.StatusOK, code, forged.Topic)
				require.Equal(t, *forged.Response, body, forged.Topic)
			} else {
				require.Equal(t, []int{http.StatusAccepted, http.StatusOK}[j], code, forged.Topic)
			}
		}
		want[forged.Topic] = [2]string{forged.Type, forged.Body}
	}
	stored := first.messages(t, "events")
	require.Len(t, stored, len(signed[0]))
	for _, m := range stored {
		got := [2]string{m.GetContentType(), string(m.GetPayload())}
		require.Equal(t, want[m.GetAttributes()["topic"]], got)
	}
	eventually(t, "the router to read every event's field", func() bool { return len(first.messages(t, "decoded")) == len(stored) })
}
