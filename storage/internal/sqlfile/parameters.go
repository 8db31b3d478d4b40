package sqlfile

import (
	"fmt"
	"strings"
)

// ReplaceParameters replaces each :name in text with the placeholder that the function returns for
// the name. It skips quoted text, casts such as x::text and array slices such as a[low:high].
func ReplaceParameters(text string, placeholder func(name string) string) (string, error) {
	var b strings.Builder
	for i := 0; i < len(text); {
		switch c := text[i]; {
		case c == '\'' || c == '"' || c == '`':
			end := strings.IndexByte(text[i+1:], c)
			if end < 0 {
				return "", fmt.Errorf("unterminated quote %q", c)
			}
			b.WriteString(text[i : i+end+2])
			i += end + 2
		case startsParameter(text, i):
			end := i + 1
			for end < len(text) && isName(text[end]) {
				end++
			}
			b.WriteString(placeholder(text[i+1 : end]))
			i = end
		default:
			b.WriteByte(c)
			i++
		}
	}
	return b.String(), nil
}

func startsParameter(text string, i int) bool {
	if text[i] != ':' || i+1 == len(text) || !isNameStart(text[i+1]) {
		return false
	}
	return i == 0 || (text[i-1] != ':' && !isName(text[i-1]))
}

func isNameStart(c byte) bool { return c >= 'a' && c <= 'z' }
func isName(c byte) bool      { return isNameStart(c) || (c >= '0' && c <= '9') || c == '_' }
