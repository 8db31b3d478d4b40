package api

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCause_AlertRulesWatchTheCausesThatAlert(t *testing.T) {
	rules, err := os.ReadFile("../../../deploy/alerts.yml")
	require.NoError(t, err)
	var want, watched []string
	for _, cause := range Causes() {
		if cause.Alerts() {
			want = append(want, cause.String())
		}
	}
	for _, m := range regexp.MustCompile(`cause=~?"([^"]+)"`).FindAllStringSubmatch(string(rules), -1) {
		watched = append(watched, strings.Split(m[1], "|")...)
	}
	slices.Sort(watched)
	require.ElementsMatch(t, want, slices.Compact(watched))
}
