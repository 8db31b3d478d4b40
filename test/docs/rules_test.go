package docs

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	contractPage = "docs/reference/contract.md"
	behaviorPage = "docs/reference/behavior.md"
)

var (
	ruleDefinition = regexp.MustCompile(`(?m)^- \*\*([A-Z]+\d+)\*\*`)
	ruleNote       = regexp.MustCompile(`(?m)^- \*Note on ([A-Z]+\d+)\.\*`)
	ruleCitation   = regexp.MustCompile(`\b((?:CF|CP|DB|RL|RT|OB|IN|SC|[A-Z])\d{1,2})\b`)
)

// TestRules_EachRuleIsDefinedOnce checks that an id leads to one rule, and that every note on the page of
// current behavior belongs to a rule of the contract.
func TestRules_EachRuleIsDefinedOnce(t *testing.T) {
	pages := []string{contractPage, behaviorPage}
	definedIn := map[string]string{}
	for _, page := range pages {
		for _, id := range ruleIDs(t, ruleDefinition, page) {
			assert.Empty(t, definedIn[id], "%s defines %s again", page, id)
			definedIn[id] = page
		}
	}
	for _, id := range ruleIDs(t, ruleNote, behaviorPage) {
		assert.Equal(t, contractPage, definedIn[id], "the note on %s needs a rule in the contract", id)
	}
	for _, page := range pages {
		for _, id := range ruleIDs(t, ruleCitation, page) {
			assert.NotEmpty(t, definedIn[id], "%s cites %s, which is not defined", page, id)
		}
	}
}

// ruleIDs returns the first group of each match of pattern in a page.
func ruleIDs(t *testing.T, pattern *regexp.Regexp, page string) []string {
	t.Helper()
	matches := pattern.FindAllStringSubmatch(readFile(t, page), -1)
	require.NotEmpty(t, matches, "%s has no match of %s", page, pattern)
	ids := make([]string, len(matches))
	for i, match := range matches {
		ids[i] = match[1]
	}
	return ids
}
