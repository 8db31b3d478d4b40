package queuebox

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAMisspelledKeyIsADecodeError(t *testing.T) {
	var lines []struct{ UnitPrice int }
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(`[{"unitPrice":5,"other":1}]`), &lines))
	require.Equal(t, 5, lines[0].UnitPrice)
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`[{"unit_price":5}]`), &lines), `"unit_price"`)
}

func TestAMissingRequiredFieldIsADecodeError(t *testing.T) {
	var order struct {
		Price int    `json:"price"`
		Note  string `json:"note,omitempty"`
		Gift  *bool  `json:"gift"`
	}
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(`{"price":0}`), &order))
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`{"note":"hi"}`), &order), "$.price is missing")
}

func TestALossyValueIsAnEncodeError(t *testing.T) {
	for _, lossy := range []any{math.NaN(), "\xff", func() {}, struct{ hidden int }{1}} {
		_, err := JSONCodec{}.Marshal(map[string]any{"lines": []any{1, lossy}})
		require.ErrorContains(t, err, "$.lines[1] is")
	}
	_, err := JSONCodec{}.Marshal([]any{struct{}{}, "\uFFFD", time.Unix(0, 0)})
	require.NoError(t, err)
}
