package storagetest

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	ruleID         = regexp.MustCompile(`(?:CF|CP|DB|RL|RT|OB|IN|SC|[A-Z])\d+`)
	ruleDefinition = regexp.MustCompile(`(?m)^- \*\*([A-Z]+\d+)\*\*`)
	ruleMention    = regexp.MustCompile(`(?m)^// Rules: .*|const rule = "\w+:`)
)

func allTests() (tests []testCase) {
	for _, sec := range suite() {
		for _, g := range sec.groups {
			for _, tc := range g.tests {
				tc.name = g.name + "/" + tc.name
				tests = append(tests, tc)
			}
		}
	}
	return tests
}

// Every rule of the contract must be named by a test: a case of this suite or, for rules that
// storage does not implement, the "Rules:" comment of a test function. An SDK scenario names its
// rule in a constant instead. None of these may name a rule that the contract does not define.
func TestRun_EveryRuleIsTested(t *testing.T) {
	repo := os.DirFS("../..")
	contract, err := fs.ReadFile(repo, "docs/reference/contract.md")
	require.NoError(t, err)
	var rules []string
	for _, m := range ruleDefinition.FindAllStringSubmatch(string(contract), -1) {
		rules = append(rules, m[1])
	}

	tested := map[string]bool{}
	for _, tc := range allTests() {
		for _, id := range ruleID.FindAllString(tc.name, -1) {
			require.Contains(t, rules, id, "%s names a rule that is not defined", tc.name)
			tested[id] = true
		}
	}
	require.NoError(t, fs.WalkDir(repo, ".", func(path string, d fs.DirEntry, err error) error {
		if path != "." && d.IsDir() && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := fs.ReadFile(repo, path)
		for _, name := range ruleMention.FindAllString(string(source), -1) {
			for _, id := range ruleID.FindAllString(name, -1) {
				assert.Contains(t, rules, id, "%s names a rule that is not defined", path)
				tested[id] = true
			}
		}
		return err
	}))
	for _, id := range rules {
		assert.True(t, tested[id], "no test names rule %s", id)
	}
}

func TestRun_ShortModeCoversSameRules(t *testing.T) {
	fast := map[string]bool{}
	for _, tc := range allTests() {
		for _, id := range ruleID.FindAllString(tc.name, -1) {
			fast[id] = fast[id] || !tc.slow && tc.needs == nil
		}
	}
	for _, tc := range allTests() {
		for _, id := range ruleID.FindAllString(tc.name, -1) {
			assert.True(t, !tc.slow || fast[id], "%s is slow, and no fast test covers %s on all backends", tc.name, id)
		}
	}
}

func TestRun_EachTestRunsOncePerClock(t *testing.T) {
	want, got := map[string]clock{}, map[string]clock{}
	for _, tc := range allTests() {
		require.NotContains(t, want, tc.name, "duplicate test name")
		want[tc.name] = tc.clocks
	}
	for s := range stage(len(stageInterfaces)) {
		for _, c := range []clock{settable, realClock} {
			for _, sec := range s.sections(c) {
				for _, g := range sec.groups {
					for _, tc := range g.tests {
						got[g.name+"/"+tc.name] += c
					}
				}
			}
		}
	}
	require.Equal(t, want, got)
}
