package diagnosis

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage"
)

// quoteText quotes at most limit characters of an error text for a finding. It escapes control
// characters. Errors often contain quotation marks and backslashes, so it leaves those as they are,
// and then encloses the text in marks that look different. A text with a backquote is always a Go string
// literal, in which the console looks for no command.
func quoteText(text string, limit int) string {
	text = fmt.Sprintf("%.*s", limit, text)
	if !strings.ContainsAny(text, `"\`) || strings.Contains(text, "`") {
		return strconv.Quote(text)
	}
	quoted := strconv.Quote(text)
	inner := quoted[1 : len(quoted)-1]
	return "“" + strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(inner) + "”"
}

// maxQuoted fits a name, and an error's pattern or short form together with its cause.
const maxQuoted = 420

func shortError(text string) string { return storage.ShortError(text, 120) }
