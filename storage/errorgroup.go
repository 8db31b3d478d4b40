package storage

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
)

// maxErrorLineRunes limits how much of an error, and of its cause, decides its [ErrorGroup].
const maxErrorLineRunes = 200

// ErrorGroup identifies the dead letters that died of the same cause. Every dead letter belongs to
// exactly one group, which [Message.ErrorGroup] returns.
type ErrorGroup struct {
	// Task is the [Message.Task]. An empty Task stands for the messages that have none.
	Task   string
	Reason DeadReason
	// Code is the reason code. An empty Code stands for the messages that have none.
	Code string
	// Pattern is the messages' [Message.ErrorLine], with the [ErrorPattern] of each part.
	Pattern string
}

// ID returns 16 hexadecimal digits that identify the group in every queue and on every replica.
func (g ErrorGroup) ID() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %d %q %q", g.Task, g.Reason, g.Code, g.Pattern))
	return hex.EncodeToString(sum[:8])
}

// ErrorGroup returns the group of a dead letter.
func (m *Message) ErrorGroup() ErrorGroup {
	// Shortening comes last, so that the length of a value does not affect the pattern.
	first, cause := SplitError(m.LastError)
	pattern := joinError(ErrorPattern(first), ErrorPattern(cause), maxErrorLineRunes)
	return ErrorGroup{Task: m.Task(), Reason: m.DeadReason, Code: m.ReasonCode, Pattern: pattern}
}

// ErrorGroupID returns the [ErrorGroup.ID] of a dead letter, and "" for any other message.
func (m *Message) ErrorGroupID() string {
	if m.State != StateDead {
		return ""
	}
	return m.ErrorGroup().ID()
}

// ErrorLine returns the [ShortError] of the last error, with up to 200 characters of each part.
func (m *Message) ErrorLine() string { return ShortError(m.LastError, maxErrorLineRunes) }

// quotedMessage matches a quotation that follows an error code and ends the line, as in
// (1054, "Unknown column 'x'") or Code: `42703`. Message: `no such column`. It is no value, but the
// only text that says what failed.
var quotedMessage = regexp.MustCompile(
	`(\((?:\d{4,5}|'[\dA-Z]{5}'), |(?i:code\W.{1,12}message): )b?["'\x60](\S+ .*?)["'\x60]?(\)?)$`)

// wordChars is shared by the patterns for an address and for a word with a digit. If the first
// accepted more, every short match of the second would search the rest of the line for an "@".
const wordChars = `(?:[\pL\pN_.+%-]|\b')*`

// variableText matches the parts of an error that usually differ between messages. Its first
// alternative captures an HTTP status such as "status 503", which ErrorPattern keeps because it
// distinguishes causes. A quotation may lack its end, because errors are truncated.
var variableText = regexp.MustCompile(strings.Join([]string{
	`\b((?i:http|status|code) [1-5]\d\d)\b`,
	`"(?:[^"\\]|\\.)*"?`,
	`\B'(?:[^']|'\b)*'?`, // an apostrophe neither begins nor ends a quotation
	"`[^`]*`?",
	`“[^”]*”?`,
	`\w+://\S*[^\s:,;.)]`,         // a URL
	`=\([^)]*\)?|=[^\s,;"']+`,     // the value of a field
	`\bvalue is \([^)]*\)?`,       // a value in parentheses
	wordChars + `@[\pL\pN_.@-]*`,  // an address
	wordChars + `\pN` + wordChars, // a word with a digit
}, "|"))

// ErrorPattern returns one line of an error with "…" in place of the parts that usually differ
// between messages.
func ErrorPattern(line string) string {
	if m := quotedMessage.FindStringSubmatch(line); m != nil {
		line = strings.TrimSuffix(line, m[0]) + m[1] + strings.ReplaceAll(m[2], `\'`, "'") + m[3]
	}

	return variableText.ReplaceAllStringFunc(line, func(s string) string {
		return cmp.Or(variableText.FindStringSubmatch(s)[1], "…")
	})
}
