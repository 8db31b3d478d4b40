package storage

import (
	"cmp"
	"regexp"
	"strings"
)

// maxErrorLineRunes limits how much of an error decides its [ErrorGroup].
const maxErrorLineRunes = 200

// ErrorGroup identifies the dead letters that died of the same cause. Every dead letter belongs to
// exactly one group, which [Message.ErrorGroup] returns.
type ErrorGroup struct {
	Reason DeadReason
	// Code is the reason code. An empty Code stands for the messages that have none.
	Code string
	// Pattern is the [ErrorPattern] of the messages' [Message.ErrorLine].
	Pattern string
}

// ErrorGroup returns the group of a dead letter.
func (m *Message) ErrorGroup() ErrorGroup {
	return ErrorGroup{Reason: m.DeadReason, Code: m.ReasonCode, Pattern: ErrorPattern(m.ErrorLine())}
}

// ErrorLine returns the first line of the last error, truncated to 200 characters.
func (m *Message) ErrorLine() string {
	line, _, _ := strings.Cut(m.LastError, "\n")
	if runes := []rune(line); len(runes) > maxErrorLineRunes {
		return string(runes[:maxErrorLineRunes]) + "…"
	}
	return line
}

// variableText matches the parts of an error that usually differ between messages: quoted values,
// and words that contain a digit or "@". Its first alternative captures an HTTP status such as
// "status 503", which ErrorPattern keeps because it distinguishes causes.
var variableText = regexp.MustCompile(`\b((?i:http|status|code) [1-5]\d\d)\b|"[^"]*"|[\w.@-]*[\d@][\w.@-]*`)

// ErrorPattern returns one line of an error with "…" in place of the parts that usually differ
// between messages.
func ErrorPattern(line string) string {
	return variableText.ReplaceAllStringFunc(line, func(s string) string {
		return cmp.Or(variableText.FindStringSubmatch(s)[1], "…")
	})
}
