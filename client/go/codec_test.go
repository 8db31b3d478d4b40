package queuebox

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAMisspelledKeyIsADecodeError(t *testing.T) {
	var lines []struct{ UnitPrice int }
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(`[{"unitPrice":5,"other":1}]`), &lines))
	require.Equal(t, 5, lines[0].UnitPrice)
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`[{"unit_price":5}]`), &lines), `"unit_price"`)
}
