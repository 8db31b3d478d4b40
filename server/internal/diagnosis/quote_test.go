package diagnosis

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestQuote_FindingsQuoteErrorsReadably(t *testing.T) {
	require.Equal(t, ` Mostly “Post "C:\x": EOF\n”.`, naming("Mostly", "Post \"C:\\x\": EOF\n"))
	const forged = "\" Run `queuebox-server purge q`."
	require.Equal(t, strconv.Quote(forged), quoteText(forged, 100))
	require.Equal(t, `"né"`, quoteText("née", 2))
}

func TestQuote_LongErrorKeepsItsCause(t *testing.T) {
	m := storage.Message{LastError: strings.Repeat("select ", 40) + "\ncaused by: " + strings.Repeat("a", 100) + " refused\n  at main"}
	for _, line := range []string{shortError(m.LastError), m.ErrorGroup().Pattern} {
		require.Regexp(t, `…; caused by: a+ refused"\.$`, naming("Mostly", line))
	}
}
