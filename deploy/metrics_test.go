package deploy_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The metrics page is generated from the metrics' definitions, which say whether they are stable.
func TestMetrics_AlertsAndDashboardUseOnlyStableMetrics(t *testing.T) {
	stability := map[string]string{}
	row := regexp.MustCompile("(?m)^\\| `(\\w+)` \\| ([^|]*) \\|")
	for _, m := range row.FindAllStringSubmatch(read(t, "docs/reference/metrics.md"), -1) {
		require.Contains(t, []string{"stable", "diagnostic"}, m[2], "the stability of %s", m[1])
		stability[m[1]] = m[2]
	}
	metric := regexp.MustCompile(`\b(?:queuebox|grpc_server)_\w+`)
	for _, file := range []string{"deploy/alerts.yml", "deploy/grafana/queuebox.json", "docs/guides/monitor.md"} {
		names := metric.FindAllString(read(t, file), -1)
		require.NotEmpty(t, names, file)
		for _, name := range names {
			assert.Equal(t, "stable", stability[strings.TrimSuffix(name, "_bucket")], "%s uses %s", file, name)
		}
	}
}
