package console

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

func TestList_SearchContinuesThroughEmptyPages(t *testing.T) {
	var l messageList
	require.NoError(t, l.fill(nil, func(p api.Page) ([]storage.Message, string, error) {
		if len(p.Token) < 99 {
			return nil, p.Token + "x", nil
		}
		return make([]storage.Message, 1), "", nil
	}))
	require.Equal(t, messageList{Messages: make([]storage.Message, 1)}, l)
}

func TestList_SearchThatRunsOutOfTimeOffersToContinue(t *testing.T) {
	expired := make(chan struct{})
	close(expired)
	var l messageList
	require.NoError(t, l.fill(expired, func(api.Page) ([]storage.Message, string, error) { return nil, "cursor", nil }))

	r := &request{
		http:   httptest.NewRequestWithContext(t.Context(), "GET", "/messages?queue=q&search=order", nil),
		caller: access.Caller{Principal: auth.Unrestricted("user")},
		Queue:  "q",
	}
	require.NoError(t, r.http.ParseForm())
	page, err := (&console{pages: parsePages()}).execute(r, "messages", "layout", &l)
	require.NoError(t, err)
	require.Contains(t, string(page), `href="/messages?after=cursor&amp;queue=q&amp;search=order">Continue the search`)
	require.NotContains(t, string(page), "No messages")
}

func TestList_PreviewShowsOnlyText(t *testing.T) {
	for payload, want := range map[string]string{
		"":                             "",
		"short":                        "short",
		"\xff\xfe":                     "Binary, 2 B",
		strings.Repeat("\xff", 200):    "Binary, 200 B",
		"x" + strings.Repeat("€", 100): "x" + strings.Repeat("€", 39) + "…",
	} {
		m := storage.Message{Preview: []byte(payload[:min(len(payload), storage.PreviewBytes)]), PayloadBytes: int64(len(payload))}
		require.Equal(t, want, preview(&m))
	}
}

func TestList_EstimatesAreMarked(t *testing.T) {
	r := &request{
		http:   httptest.NewRequestWithContext(t.Context(), "GET", "/messages?queue=q", nil),
		caller: access.Caller{Principal: auth.Unrestricted("user")},
		Queue:  "q",
	}
	st := storage.QueueStats{Ready: 10_000_000, Running: 12, Estimated: storage.SetOf(storage.StatusReady), AsOf: time.Now()}
	page, err := (&console{pages: parsePages()}).execute(r, "messages", "layout", &messageList{Stats: st})
	require.NoError(t, err)
	require.Contains(t, string(page), "<b>~10,000,000</b>")
	require.Contains(t, string(page), "<b>12</b>")
	require.Equal(t, "~10,000,012", countText(st, "ready", "running"))
}

func TestList_BacklogChartMarksEstimates(t *testing.T) {
	end := time.Now()
	for want, tt := range map[string]struct {
		peak int64
		now  storage.QueueStats
	}{
		"messages: 5 now, 9,999 at most":                    {9999, storage.QueueStats{Ready: 5}},
		"messages, estimated: 5 now, ~50,000 at most":       {50_000, storage.QueueStats{Ready: 5}},
		"messages, estimated: ~20,000 now, ~20,000 at most": {0, storage.QueueStats{Blocked: 20_000, Estimated: storage.SetOf(storage.StatusBlocked)}},
	} {
		h := history.Series{Start: end.Add(-history.Step), End: end, Step: history.Step, Points: []history.Point{{Peak: tt.peak}}}
		c := queueCharts(h, periods()[0], &tt.now).List[0]
		require.Equal(t, want, c.Unit+": "+c.Series[0].Summary)
	}
}
