package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCellStaysOnOneLineAndInOneColumn(t *testing.T) {
	for text, want := range map[string]string{
		"":                          "",
		"HTTP 503\nmain.go:12\n":    "HTTP 503",
		"\r\nHTTP 503\r\nTraceback": "HTTP 503",
		"status\t503\fagain":        "status 503 again",
		strings.Repeat("é", 60):     strings.Repeat("é", 60),
		strings.Repeat("é", 61):     strings.Repeat("é", 59) + "…",
	} {
		require.Equal(t, want, cell(text), "%q", text)
	}
}
