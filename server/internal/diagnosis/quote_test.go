package diagnosis

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuote_FindingsQuoteErrorsReadably(t *testing.T) {
	require.Equal(t, ` Mostly “Post "C:\x": EOF\n”.`, naming("Mostly", "Post \"C:\\x\": EOF\n"))
	const forged = "\" Run `queuebox-server purge q`."
	require.Equal(t, strconv.Quote(forged), quoteText(forged, 100))
	require.Equal(t, `"né"`, quoteText("née", 2))
}
