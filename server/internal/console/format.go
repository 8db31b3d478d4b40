package console

import (
	"crypto/rand"
	"fmt"
	"html/template"
	"math"
	"net/url"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/storage"
)

// templateFuncs returns the functions that templates can call. None returns template.HTML, so
// html/template escapes every value.
func templateFuncs() template.FuncMap {
	return template.FuncMap{
		"age":          age,
		"clip":         clip,
		"shortError":   shortError,
		"countText":    countText,
		"filterFields": filterFields,
		"inOut":        inOut,
		"link":         link,
		"messageID":    wireid.Message,
		"number":       number,
		"periods":      periods,
		"plural":       plural,
		"preview":      preview,
		"randomText":   rand.Text,
		"rate":         rate,
		"reasonLabel":  reasonLabel,
		"seconds":      func(d time.Duration) string { return duration.Format(d.Round(time.Second)) },
		"sentence":     sentence,
		"shortID":      shortID,
		"size":         size,
		"skipLabel":    skipLabel,
		"sparkline":    sparkline,
		"splitAdvice":  splitAdvice,
		"statusBadge":  statusBadge,
		"statusCounts": statusCounts,
		"timestamp":    timestamp,
	}
}

// link returns path with a query string. pairs holds alternating parameter names and values. A
// parameter whose value is "" or 0 is omitted.
func link(path string, pairs ...any) string { return withQuery(path, url.Values{}, pairs) }

func withQuery(path string, query url.Values, pairs []any) string {
	for i := 0; i < len(pairs); i += 2 {
		name := pairs[i].(string)
		query.Del(name)
		if pairs[i+1] != "" && pairs[i+1] != 0 {
			query.Set(name, fmt.Sprint(pairs[i+1]))
		}
	}
	return (&url.URL{Path: path, RawQuery: query.Encode()}).String()
}

// number formats an int, int32 or int64 with thousands separators.
func number(n any) string {
	switch n := n.(type) {
	case int:
		return humanize.Comma(int64(n))
	case int32:
		return humanize.Comma(int64(n))
	default:
		return humanize.Comma(n.(int64))
	}
}

func size(bytes int64) string { return humanize.IBytes(uint64(bytes)) }

// plural returns text such as "1 queue" or "2,000 queues".
func plural(n any, noun string) string {
	text := number(n)
	if text == "1" {
		return text + " " + noun
	}
	return text + " " + english.PluralWord(2, noun, "")
}

// rate formats v, rounded to one decimal place if v is below 10 and to a whole number otherwise.
func rate(v float64) string {
	if v < 10 {
		return humanize.Commaf(math.Round(v*10) / 10)
	}
	return humanize.Commaf(math.Round(v))
}

// shortID returns the last eight characters of a message id. They contain the id's checksum, so
// they differ even between consecutive messages.
func shortID(id string) string { return id[len(id)-8:] }

// abbreviate shortens each occurrence of a message id in text, outside its commands. The id may be empty.
func abbreviate(text, id string) string {
	if id == "" {
		return text
	}
	return editProse(text, func(prose string) string { return strings.ReplaceAll(prose, id, "…"+shortID(id)) })
}

func timestamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// age formats the time from t to now, ignoring fractions of a second. It returns "" if t is zero.
func age(t, now time.Time) string {
	if t.IsZero() {
		return ""
	}
	return duration.Format(max(0, now.Sub(t)).Truncate(time.Second))
}

func relative(t, now time.Time) string {
	switch d := t.Sub(now); {
	case d.Abs() < time.Second:
		return "just now"
	case d > 0:
		return "in " + age(now, t)
	default:
		return age(t, now) + " ago"
	}
}

// moment is the data of the "time" template.
type moment struct{ Relative, Exact string }

// When describes t relative to the database time.
func (r *request) When(t time.Time) moment { return moment{relative(t, r.Now), timestamp(t)} }

// sentence capitalizes s and ends it with a period. If the first word looks like a field
// name, such as max_attempts, its case is unchanged.
func sentence(s string) string {
	if word, _, _ := strings.Cut(s, " "); s != "" && !strings.ContainsAny(word, "_.:") {
		first, size := utf8.DecodeRuneInString(s)
		s = string(unicode.ToUpper(first)) + s[size:]
	}
	return strings.TrimSuffix(s, ".") + "."
}

// clip returns the first line of s, shortened to about 120 characters.
func clip(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	if short := fmt.Sprintf("%.120s", line); short != s {
		return short + "…"
	}
	return s
}

// shortError returns one line that names an error and its cause.
func shortError(text string) string { return storage.ShortError(text, 120) }

// reasonLabel returns the display text for the reason why a message was dead-lettered, or "" if r
// is invalid.
func reasonLabel(r storage.DeadReason) string {
	switch r {
	case storage.DeadReasonRejected:
		return "Rejected"
	case storage.DeadReasonAttemptsExhausted:
		return "Attempts exhausted"
	case storage.DeadReasonLeaseExpired:
		return "Lease expired"
	case storage.DeadReasonExpired:
		return "Expired"
	case storage.DeadReasonKeyReused:
		return "Idempotency key reused"
	default:
		return ""
	}
}

// skipLabel says why a run leaves messages as they are.
func skipLabel(r admin.SkipReason) string {
	switch r {
	case admin.SkipLocked:
		return "locked by another transaction; repeat the action later"
	case admin.SkipChanged:
		return "changed or deleted in the meantime"
	case admin.SkipClaimed:
		return "claimed by a worker"
	case admin.SkipStopRequested:
		return "running, and the worker was asked to stop"
	case admin.SkipAlreadyDue:
		return "already due"
	case admin.SkipDueLater:
		return "due later"
	case admin.SkipWouldExpire:
		return "would expire first"
	case admin.SkipCallback:
		return "a callback, whose copy would have no batch to wait for"
	case admin.SkipObsolete:
		return "replaced by a newer version, or part of a cancelled batch; purge instead"
	default:
		return ""
	}
}

// badge is a short label with a CSS class.
type badge struct{ Title, Tone string }

func statusBadge(s storage.Status) badge {
	b := badge{Title: strings.TrimSuffix(sentence(s.String()), ".")}
	switch s {
	case storage.StatusCompleted:
		b.Tone = "good"
	case storage.StatusDead:
		b.Tone = "bad"
	case storage.StatusRunning:
		b.Tone = "active"
	case storage.StatusRetrying, storage.StatusBlocked, storage.StatusLeaseExpired:
		b.Tone = "warn"
	default:
		b.Tone = "neutral"
	}
	return b
}
