package console

import (
	"regexp"
	"strings"
)

// advicePart is a piece of a finding's text: either prose, or a command without its backquotes.
type advicePart struct {
	Text    string
	Command bool
}

// quotedOrCommand matches a Go string literal, or a command in backquotes, which it captures. Names and
// errors are untrusted. A finding has them in a literal, or quoted for the shell in a command, so
// they can neither begin a command nor end one.
var quotedOrCommand = regexp.MustCompile(`"(?:\\.|[^"\\])*"|\x60(queuebox-server (?:'[^']*'|\\.|[^\x60'\\])*)\x60`)

func splitAdvice(text string) (parts []advicePart) {
	done := 0
	for _, match := range quotedOrCommand.FindAllStringSubmatchIndex(text, -1) {
		if match[2] >= 0 {
			parts = append(parts, advicePart{Text: text[done:match[0]]}, advicePart{Text: text[match[2]:match[3]], Command: true})
			done = match[1]
		}
	}
	return append(parts, advicePart{Text: text[done:]})
}

// editProse applies edit to text, except to its commands, which must still work when they are copied.
func editProse(text string, edit func(string) string) string {
	var edited strings.Builder
	for _, part := range splitAdvice(text) {
		if part.Command {
			edited.WriteString("`" + part.Text + "`")
		} else {
			edited.WriteString(edit(part.Text))
		}
	}
	return edited.String()
}
