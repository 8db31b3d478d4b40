//go:build unix

package sdk

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// codeBlock is a fenced block of a Markdown page.
type codeBlock struct {
	lang, title, body string
	variants          []string // empty if the block applies to all
}

func codeBlocks(page string) (blocks []codeBlock) {
	for _, match := range regexp.MustCompile("(?ms)^```(\\w+)([^\n]*)\n(.*?)^```$").FindAllStringSubmatch(page, -1) {
		attribute := func(name string) string {
			_, rest, _ := strings.Cut(match[2], " "+name+`="`)
			value, _, _ := strings.Cut(rest, `"`)
			return value
		}
		blocks = append(blocks, codeBlock{match[1], attribute("title"), match[3], splitList(attribute("variant"))})
	}
	return blocks
}

// saveCommand returns shell commands that write the block to the path in its title.
func (b codeBlock) saveCommand() string {
	return fmt.Sprintf("mkdir -p %q\ncat >%q <<'END_OF_FILE'\n%sEND_OF_FILE\n", filepath.Dir(b.title), b.title, b.body)
}

func variantsOf(blocks []codeBlock) (variants []string) {
	for _, b := range blocks {
		variants = append(variants, b.variants...)
	}
	slices.Sort(variants)
	return slices.Compact(variants)
}

// testHeading begins the last section of a framework page.
const testHeading = "\n## Test it\n"

// project holds the shell scripts of a page. Without a worker script, the web process runs the worker.
type project struct {
	setup, web, worker, try string
	testSetup, test         string // from the page's last section
}

// parseProject collects a variant's scripts, and checks that its files equal those of the example.
func parseProject(t *testing.T, page, example, variant string) project {
	t.Helper()
	guide, testSection, _ := strings.Cut(page, testHeading)
	require.NotContains(t, testSection, "\n## ", `the section "Test it" ends the page`)
	setup, scripts := parseSection(t, guide, example, variant)
	testSetup, testScripts := parseSection(t, testSection, example, variant)
	require.NotEmpty(t, scripts["web"], `the page has no block with title="web"`)
	return project{
		setup:     setup,
		web:       scripts["web"],
		worker:    scripts["worker"],
		try:       scripts["try"],
		testSetup: testSetup,
		test:      testScripts["test"],
	}
}

// parseSection returns a script that saves the section's files and runs its untitled commands, and
// the other commands by title.
func parseSection(t *testing.T, section, example, variant string) (setup string, scripts map[string]string) {
	t.Helper()
	scripts = map[string]string{}
	for _, b := range codeBlocks(section) {
		switch {
		case len(b.variants) > 0 && !slices.Contains(b.variants, variant):
		case slices.Contains([]string{"variables", "server", "web", "worker", "try", "test"}, b.title):
			scripts[b.title] = b.body
		case b.title != "":
			path := filepath.Join(example, variant, b.title)
			if !exists(path) {
				path = filepath.Join(example, b.title)
			}
			file, err := os.ReadFile(path)
			require.NoError(t, err)
			require.Equal(t, string(file), b.body, "the page differs from %s", path)
			setup += b.saveCommand()
		case b.lang == "sh":
			setup += b.body
		}
	}
	return setup, scripts
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
