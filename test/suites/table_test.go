//go:build unix

package main

import (
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/test/testutil/need"
)

func group(t *testing.T, name string) []suite {
	t.Helper()
	suites, err := choose(table(), []string{name})
	require.NoError(t, err)
	return suites
}

func names(suites []suite) []string {
	var list []string
	for _, s := range suites {
		list = append(list, s.name)
	}
	return list
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

func TestTable_EachNameSelectsOneValidCommand(t *testing.T) {
	for _, s := range table() {
		require.Equal(t, []string{s.name}, names(group(t, s.name)))
		out, err := exec.Command(need.Program(t, "bash"), "-nc", s.command).CombinedOutput()
		require.NoError(t, err, "%s: %s", s.name, out)
	}
}

func TestTable_OmittedPackagesHaveASuite(t *testing.T) {
	t.Chdir("../..")
	for _, dir := range ownSuite() {
		require.DirExists(t, dir)
		covered := slices.ContainsFunc(group(t, groupAll), func(s suite) bool {
			words := strings.Fields(s.command)
			return !strings.Contains(s.command, "-run") && (slices.Contains(words, "./"+dir) || slices.Contains(words, "./"+dir+"/..."))
		})
		assert.True(t, covered, "no suite of make test-all runs %s", dir)
	}
}

// grep searches the files that git tracks.
func grep(t *testing.T, args ...string) string {
	t.Helper()
	if _, err := os.Stat(".git"); err != nil {
		t.Skip("searches the files that git tracks")
	}
	out, err := exec.Command(need.Program(t, "git"), append([]string{"grep"}, args...)...).Output()
	require.NoError(t, err)
	return string(out)
}

func TestTable_EveryTestWithASuffixHasASuite(t *testing.T) {
	t.Chdir("../..")
	runFlag := regexp.MustCompile(`-run '?([^' ]+)`)
	for suffix, suites := range map[string][]suite{"_NoRace": group(t, "norace"), "_Torture": group(t, groupTorture)} {
		for line := range strings.Lines(grep(t, "-o", "^func Test[[:alnum:]_]*"+suffix, "*_test.go")) {
			file, test, _ := strings.Cut(strings.TrimSpace(line), ":func ")
			selected := slices.ContainsFunc(suites, func(s suite) bool {
				pattern := regexp.MustCompile(runFlag.FindStringSubmatch(s.command)[1])
				return pattern.MatchString(test) && slices.Contains(strings.Fields(s.command), "./"+path.Dir(file))
			})
			assert.True(t, selected, "no suite runs %s in %s", test, file)
		}
	}
}

func TestTable_EverySDKTestHasOneSuite(t *testing.T) {
	t.Chdir("../..")
	selection := regexp.MustCompile(`-(run|skip) '([^']+)'`)
	tests := strings.Fields(strings.ReplaceAll(grep(t, "-ho", "^func Test[[:alnum:]_]*", "test/sdk/*_test.go"), "func ", ""))

	for _, test := range append(tests, "TestAddedLater") {
		selecting := slices.DeleteFunc(group(t, groupAll), func(s suite) bool {
			if !slices.Contains(strings.Fields(s.command), "./test/sdk") {
				return true
			}
			m := selection.FindStringSubmatch(s.command)
			return regexp.MustCompile(m[2]).MatchString(test) == (m[1] == "skip")
		})
		assert.Len(t, names(selecting), 1, test)
	}
}

func TestTable_EverySuiteHasAJobAndIsDocumented(t *testing.T) {
	t.Chdir("../..")
	var workflow struct {
		Jobs map[string]struct {
			Strategy struct{ Matrix struct{ Suite []string } }
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(read(t, ".github/workflows/ci.yml")), &workflow))
	all := names(group(t, groupAll))
	jobs := workflow.Jobs["ci"].Strategy.Matrix.Suite
	require.ElementsMatch(t, all, append(jobs, sqlServerBranches))
	page := read(t, "docs/internals/testing.md")
	for _, name := range all {
		assert.Regexp(t, "(?m)^\\| [^|]*`"+name+"`", page, "the table of suites lacks a row")
	}
}

func TestTable_MentionedSuitesExist(t *testing.T) {
	t.Chdir("../..")
	out := grep(t, "-hoE", " SUITE=[a-z0-9-]+")
	for _, m := range regexp.MustCompile(`=(.+)`).FindAllStringSubmatch(out, -1) {
		if m[1] != "name" {
			group(t, m[1])
		}
	}
}

func TestTable_HelpFitsOnOneScreen(t *testing.T) {
	out, err := exec.Command(need.Program(t, "make"), "--no-print-directory", "-C", "../..", "help").Output()
	require.NoError(t, err)
	lines := strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
	require.LessOrEqual(t, len(lines), 25)
	for _, line := range lines {
		assert.LessOrEqual(t, len(line), 80, line)
	}
}

func TestTable_QuickSuiteNamesExistingTests(t *testing.T) {
	t.Chdir("../..")
	list := regexp.MustCompile(`five_calls='\^Test\((.+)\)`).FindStringSubmatch(read(t, "scripts/quick-test"))[1]
	tests := grep(t, "-h", "^func Test", "test/e2e")
	for name := range strings.SplitSeq(list, "|") {
		assert.Contains(t, tests, "func Test"+name+"(")
	}
}
