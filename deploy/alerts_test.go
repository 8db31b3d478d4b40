package deploy_test

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestEveryAlertHasATestAndARunbook(t *testing.T) {
	names := func(pattern, file string) map[string]bool {
		found := map[string]bool{}
		for _, m := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(read(t, file), -1) {
			found[m[1]] = true
		}
		return found
	}
	alerts := names(`\balert: (\S+)`, "deploy/alerts.yml")
	require.NotEmpty(t, alerts)
	require.Equal(t, alerts, names(`^ +- \{labels: '\{alertname="(\w+)"`, "deploy/alerts_test.yml"), "alerts that a test fires")
	require.Equal(t, alerts, names(`^## (\w+)\n\n\w`, "docs/guides/runbooks.md"), "runbook sections")
	links := names(`runbook: docs/guides/runbooks.md#(\w+)$`, "deploy/alerts.yml")
	for name := range alerts {
		require.Contains(t, links, strings.ToLower(name))
	}
}

func TestAlertRules(t *testing.T) {
	need.Slow(t, "runs promtool")
	promtool := need.Program(t, "promtool")
	for args, want := range map[string]string{"check config prometheus.yml": "alerts.yml", "test rules alerts_test.yml": "SUCCESS"} {
		out, err := exec.CommandContext(t.Context(), promtool, strings.Fields(args)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), want)
	}
}
