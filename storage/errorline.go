package storage

import (
	"fmt"
	"strings"
	"unicode"
)

// ShortError returns one line for an error text: its first line, followed by its cause unless the
// first line shows that. Each of the two is shortened to limit characters, so that a long query
// cannot displace the cause. A line without a separate cause often ends with it, and so keeps limit
// characters at each end.
func ShortError(text string, limit int) string {
	first, cause := SplitError(text)
	return joinError(first, cause, limit)
}

// SplitError returns the first line of an error text, and the line that names its innermost cause,
// or "" if there is none.
//
// The cause is the last "caused by:" line, as the SDKs write it. If that line, or else the first,
// only introduces a longer text, the cause is the last line of that text that is not indented.
func SplitError(text string) (first, cause string) {
	sections := strings.Split(text, "\ncaused by: ")
	first, _, _ = strings.Cut(strings.TrimSpace(sections[0]), "\n")

	opening, rest, _ := strings.Cut(sections[len(sections)-1], "\n")
	if len(sections) > 1 {
		cause = opening
	}

	// "Type: " has no message of its own, but "Type: no such column; SQL statement:" has.
	heading := strings.HasSuffix(opening, ":") && !strings.Contains(opening, ": ")
	if opening == "" || heading || strings.HasSuffix(opening, ": ") {
		for line := range strings.Lines(rest) {
			if !unicode.IsSpace(rune(line[0])) && strings.ContainsFunc(line, unicode.IsLetter) {
				cause = line
			}
		}
	}
	return strings.TrimSpace(first), strings.TrimSpace(cause)
}

func joinError(first, cause string, limit int) string {
	if cause == "" || cause == first {
		return cutMiddle(first, limit)
	}
	first = cutEnd(first, limit)
	cause = cutEnd(cause, limit)

	// A wrapping error often repeats the message of its cause, without the type. One word could be
	// in both by chance.
	_, message, _ := strings.Cut(cause, ": ")
	if strings.Contains(message, " ") && strings.Contains(first, message) {
		return first
	}
	return strings.TrimSuffix(first, ":") + "; caused by: " + cause
}

func cutEnd(s string, limit int) string {
	if short := fmt.Sprintf("%.*s", limit, s); short != s {
		return short + "…"
	}
	return s
}

func cutMiddle(s string, limit int) string {
	if runes := []rune(s); len(runes) > 2*limit {
		return string(runes[:limit]) + "…" + string(runes[len(runes)-limit:])
	}
	return s
}
