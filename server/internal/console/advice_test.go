package console

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
)

func TestAdvice_KeepsCommandsWhole(t *testing.T) {
	const id = "m06h8grqbt0hg00000000002200367x5kzbxp04n2emag"
	for _, key := range []string{id, "2026-01-02T03:04:05Z", "it's", `a"b\`, "`queuebox-server purge q`", "a\n'`b"} {
		command := api.QueueCommand("batch accept-failures", "q", api.ShellQuote(key))
		text := new(request).Blocker(abbreviate(fmt.Sprintf("held by batch %q. Run `%s`", key, command), id))
		parts := splitAdvice(text)
		require.Len(t, parts, 3, text)
		require.Equal(t, advicePart{Text: command, Command: true}, parts[1])
	}
}
