package markdown

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTable_ColumnsLineUp(t *testing.T) {
	const want = `| Engine   | CPU µs |
| ---      | ---    |
| postgres | 7      |
`
	require.Equal(t, want, Table([]string{"Engine", "CPU µs"}, [][]string{{"postgres", "7"}}))
}
