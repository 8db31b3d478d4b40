package console

import (
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
)

func TestFilter_EmptyConditionsAreRefused(t *testing.T) {
	for _, name := range filterParams() {
		_, _, err := parseFilter(url.Values{name: {""}})
		require.ErrorContains(t, err, name+": is empty")
		require.Equal(t, api.ReasonInvalidArgument, api.AsError(err).Reason)
	}
	_, _, err := parseFilter(url.Values{"before": {"0001-01-01T00:00:00Z"}})
	require.ErrorContains(t, err, "before: ", "the zero time would mean no condition")
}
