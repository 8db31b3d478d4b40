package docs

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const contractPage = "docs/reference/contract.md"

var (
	ruleDefinition = regexp.MustCompile(`(?m)^- \*\*([A-Z]+\d+)\*\*`)
	ruleCitation   = regexp.MustCompile(`\b((?:CF|CP|DB|RL|RT|OB|IN|SC|[A-Z])\d{1,2})\b`)
)

// TestRules_EachRuleIsDefinedOnce checks that every id in the contract leads to exactly one rule.
func TestRules_EachRuleIsDefinedOnce(t *testing.T) {
	defined := map[string]bool{}
	for _, id := range ruleIDs(t, ruleDefinition) {
		assert.False(t, defined[id], "the contract defines %s again", id)
		defined[id] = true
	}
	for _, id := range ruleIDs(t, ruleCitation) {
		assert.True(t, defined[id], "the contract cites %s, which is not defined", id)
	}
}

// ruleIDs returns the first group of each match of pattern in the contract.
func ruleIDs(t *testing.T, pattern *regexp.Regexp) []string {
	t.Helper()
	matches := pattern.FindAllStringSubmatch(readFile(t, contractPage), -1)
	require.NotEmpty(t, matches, "%s has no match of %s", contractPage, pattern)
	ids := make([]string, len(matches))
	for i, match := range matches {
		ids[i] = match[1]
	}
	return ids
}
