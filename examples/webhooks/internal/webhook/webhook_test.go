package webhook

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseSamples(t *testing.T) {
	codes := []string{CodeMalformedJSON, CodeWrongType, CodeMissingRepository, CodeContentType}
	samples := Samples()
	firstInvalid := len(samples) - len(codes)
	for i, d := range samples {
		event, err := Parse(d.Event, d.ContentType, d.Body)
		if i < firstInvalid {
			require.NoError(t, err, d.ID)
			require.Equal(t, d.Event, event.Name)
			require.Contains(t, event.Repository, "acme/")
			continue
		}
		var reject *RejectError
		require.ErrorAs(t, err, &reject, d.ID)
		require.Equal(t, codes[i-firstInvalid], reject.Code)
	}
}
