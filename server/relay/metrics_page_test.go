package relay

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

func TestMetricsPage_ListsTheRelayMetrics(t *testing.T) {
	descriptions := make(chan *prometheus.Desc, 100)
	newMetrics(nil).Describe(descriptions)
	close(descriptions)
	var exported, documented []string
	for d := range descriptions {
		exported = append(exported, regexp.MustCompile(`queuebox_\w+`).FindString(d.String()))
	}
	page, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Relay\n")
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)`").FindAllStringSubmatch(section, -1) {
		documented = append(documented, row[1])
	}
	require.ElementsMatch(t, exported, documented)
}
