package nats

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/relay"
)

// Rules: A12
func TestSender_JetStreamErrorsDoNotQuoteThePeer(t *testing.T) {
	refuse := func(description string) error {
		return classify("orders", fmt.Errorf("nats: %w", &jetstream.APIError{Code: 503, ErrorCode: 10077, Description: description}))
	}
	err := refuse("cannot store canary")
	require.ErrorAs(t, err, new(*relay.SendError))
	require.ErrorContains(t, err, "10077")
	require.NotContains(t, err.Error(), "canary")
	require.ErrorContains(t, refuse("maximum messages exceeded"), "maximum messages exceeded")
}
