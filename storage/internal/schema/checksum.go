package schema

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"unicode/utf8"
)

// Checksum returns a short hash of a migration that ignores comments, layout and line endings.
func Checksum(text string) string {
	const space = " \t\n\f\r"
	var tokens []string
	rest := strings.TrimLeft(strings.ReplaceAll(text, "\r\n", "\n"), space)
	for rest != "" {
		token := rest[:tokenLength(rest)]
		if !strings.HasPrefix(token, "--") && !strings.HasPrefix(token, "/*") {
			tokens = append(tokens, token)
		}
		rest = strings.TrimLeft(rest[len(token):], space)
	}
	sum := sha256.Sum256([]byte(strings.Join(tokens, " ")))
	return hex.EncodeToString(sum[:8])
}

// tokenLength returns the length of the comment, string literal, word or other character with which
// text begins. A regular expression would take most of the time that opening a store needs.
func tokenLength(text string) int {
	switch {
	case strings.HasPrefix(text, "--"):
		return enclosedLength(text, "--", "\n")
	case strings.HasPrefix(text, "/*"):
		return enclosedLength(text, "/*", "*/")
	case strings.HasPrefix(text, "'"):
		return enclosedLength(text, "'", "'")
	}
	word := len(text) - len(strings.TrimLeftFunc(text, isWordCharacter))
	_, character := utf8.DecodeRuneInString(text)
	return max(word, character)
}

// enclosedLength returns the length of text, which begins with opening, up to the end of closing.
func enclosedLength(text, opening, closing string) int {
	_, rest, _ := strings.Cut(text[len(opening):], closing)
	return len(text) - len(rest)
}

func isWordCharacter(r rune) bool {
	return r == '_' || ('0' <= r && r <= '9') || ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z')
}
