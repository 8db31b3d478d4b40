package webhook

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuery_ASignedQueryParameterReachesTheDestination(t *testing.T) {
	url, requests := capture(t)
	in := startInbox(t, fmt.Sprintf(`
sources: {s: {queue: d, keep-headers: [http-host], http: {keep-query: [order, Step], verify: {scheme: twilio, secrets: [{env: NEW}]}}}}
destinations: {d: {send-attributes: [query-order, query-step, query-token, http-host], http: {url: %q%s}}}`, url, loopback))
	const target = "s?order=77&token=hidden"
	in.expect(t, 200, target, "A=1", signTwilio(newSecret, in.url+target+"A1"), "Query-Order: forged", "Query-Step: forged")
	h := (<-requests).Header
	require.Equal(t, []string{"77"}, h.Values("Query-Order"))
	require.Equal(t, in.url, "http://"+h.Get("Http-Host")+"/inbox/")
	require.NotContains(t, h, "Query-Step")
	require.NotContains(t, h, "Query-Token")
}

// A rejected event is stored whole, so the event itself must lack the other parameters.
func TestQuery_OnlyListedQueryParametersBecomePartOfAnEvent(t *testing.T) {
	const target = "/inbox/s?token=hidden&order=a+b%21&order=c;d&Order=hidden&Step=100%&empty"
	r := receiverFor(t, "twilio")
	request := requestTo(target, "", "X-Original-URI: "+target)
	want := map[string]string{"x-original-uri": "/inbox/s", "http-host": request.Host}
	require.Equal(t, want, r.event(request, nil).Headers)

	r.keepQuery = keptQuery{"order": "query-order", "Step": "query-step", "empty": "query-empty", "absent": "query-absent"}
	want["query-order"], want["query-order:lengths"], want["query-step"], want["query-empty"] = "a b!, c;d", "4,3", "100%", ""
	e := r.event(request, nil)
	require.Equal(t, want, e.Headers)
	require.NotContains(t, fmt.Sprint(e), "hidden")
}

func TestQuery_KeptQueryParametersNeedDistinctNames(t *testing.T) {
	for _, names := range []string{`a, ""`, `a, A`} {
		_, err := parse("sources: {s: {http: {verify: {scheme: none}, keep-query: ["+names+"]}}}", Protocol())
		require.ErrorContains(t, err, "sources.s.http.keep-query[1]")
	}
}
