package deploy_test

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestAlerts_EveryAlertHasATestAndARunbook(t *testing.T) {
	names := func(pattern, file string) map[string]bool {
		found := map[string]bool{}
		for _, m := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(read(t, file), -1) {
			found[m[1]] = true
		}
		return found
	}
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(read(t, "deploy/alerts.yml")), &rules))
	require.Len(t, rules.Groups, 1)
	alerts, causes := map[string]bool{}, map[string]bool{}
	for _, rule := range rules.Groups[0].Rules {
		alerts[rule.Alert] = true
		anchor := strings.ToLower(rule.Alert)
		if rule.Alert == "QueueBoxProblem" {
			anchor = "{{ $labels.cause }}"
			selector := regexp.MustCompile(`cause=~?"([^"]+)"`).FindStringSubmatch(rule.Expr)
			require.NotNil(t, selector, rule.Expr)
			for cause := range strings.SplitSeq(selector[1], "|") {
				causes[cause] = true
			}
		}
		require.Equal(t, "docs/guides/troubleshoot.md#"+anchor, rule.Annotations["runbook"])
	}
	require.Equal(t, alerts, names(`^ +- \{labels: '\{alertname="(\w+)"`, "deploy/alerts_test.yml"), "alerts that a test fires")
	require.Equal(t, causes, names(`^ +- \{labels: '.*\bcause="(\w+)"`, "deploy/alerts_test.yml"), "causes that a test fires")
	require.Equal(t, alerts, names(`^### ([A-Z]\w+)\n\n\w`, "docs/guides/troubleshoot.md"), "runbook sections of alerts")
	require.Equal(t, causes, names(`^### ([a-z]\w+)\n\n\w`, "docs/guides/troubleshoot.md"), "runbook sections of causes")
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
