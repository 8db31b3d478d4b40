package clienttx

import (
	"testing"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
)

func TestEnqueueArgsRejectsMetadata(t *testing.T) {
	_, err := EnqueueArgs("postgres", "q", &queuebox.NewMessage{Metadata: map[string]string{"a": "b"}})
	require.ErrorContains(t, err, "do not support Metadata")
}
