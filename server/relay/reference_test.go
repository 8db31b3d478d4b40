package relay

import (
	"fmt"
	"go/ast"
	goparser "go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/refpage"
)

const referenceDir = "../../docs/reference/"

// Most of the relay's metrics have no series until a stage uses them, so the table is made from
// their descriptions.
func TestReference_RelayMetrics(t *testing.T) {
	describe := func(c prometheus.Collector) <-chan *prometheus.Desc {
		descriptions := make(chan *prometheus.Desc, 100)
		c.Describe(descriptions)
		close(descriptions)
		return descriptions
	}
	m := newMetrics(nil)
	collectors := map[*prometheus.Desc]prometheus.Collector{}
	for _, c := range m.collectors {
		collectors[<-describe(c)] = c
	}
	var rows []string
	for d := range describe(m) {
		kind := "gauge"
		switch collectors[d].(type) {
		case *prometheus.CounterVec:
			kind = "counter"
		case *prometheus.HistogramVec:
			kind = "histogram"
		}
		var name, help string
		_, err := fmt.Sscanf(d.String(), "Desc{fqName: %q, help: %q", &name, &help)
		require.NoError(t, err)
		_, labels, _ := strings.Cut(d.String(), "variableLabels: ")
		rows = append(rows, refpage.MetricRow(name, kind, help, strings.Split(strings.Trim(labels, "{}"), ",")))
	}
	refpage.Check(t, referenceDir+"metrics.md", "the relay's metrics", refpage.MetricTable(rows))
}

// The comment of a field with a yaml tag is the option's reference entry, in Markdown. The default
// is the field's default tag or, if it is not a constant, what follows "Default: " in the comment.
func TestReference_RelayOptions(t *testing.T) {
	for _, page := range []struct {
		file, dir string
		tables    []string
	}{
		{"relay.md", ".", []string{"queueSpec", "sourceSpec", "routerSpec", "destinationSpec", "TLS"}},
		{"relay-http.md", "webhook", []string{"senderSpec", "receiverSpec"}},
		{"relay-kafka.md", "kafka", []string{"clusterSpec", "senderSpec", "consumerSpec"}},
		{"relay-amqp.md", "amqp", []string{"endpoint", "senderSpec", "receiver"}},
		{"relay-nats.md", "nats", []string{"endpoint", "sender", "receiver"}},
	} {
		structs := parseStructs(t, page.dir)
		for _, name := range page.tables {
			require.Contains(t, structs, name)
			rows := optionRows(t, structs, page.tables, "", structs[name])
			region := name + " in " + filepath.ToSlash(filepath.Join("server/relay", page.dir))
			refpage.Check(t, referenceDir+page.file, region, refpage.Table(rows, "Option", "Default", "Meaning"))
		}
	}

	var settings []string
	for field := range reflect.TypeFor[settingsSpec]().Fields() {
		settings = append(settings, field.Tag.Get("yaml"))
	}
	refpage.Check(t, referenceDir+"relay.md", "settingsSpec in server/relay", refpage.Code(settings...))
}

// parseStructs returns the named struct types of the package in dir.
func parseStructs(t *testing.T, dir string) map[string]*ast.StructType {
	t.Helper()
	names, err := filepath.Glob(dir + "/*.go")
	require.NoError(t, err)
	structs := map[string]*ast.StructType{}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := goparser.ParseFile(token.NewFileSet(), name, nil, goparser.ParseComments)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			if spec, ok := node.(*ast.TypeSpec); ok {
				structs[spec.Name.Name], _ = spec.Type.(*ast.StructType)
			}
		}
	}
	return structs
}

// optionRows describes the options of s and of the structs in it, except those that the page lists
// separately.
func optionRows(t *testing.T, structs map[string]*ast.StructType, tables []string, prefix string, s *ast.StructType) (rows []string) {
	t.Helper()
	for _, field := range s.Fields.List {
		if field.Tag == nil {
			continue
		}
		tag := reflect.StructTag(strings.Trim(field.Tag.Value, "`"))
		kind := types.ExprString(field.Type)
		inner := prefix
		if key := tag.Get("yaml"); key != ",inline" {
			text, value, _ := strings.Cut(strings.Join(strings.Fields(field.Doc.Text()), " "), " Default: ")
			require.NotEmpty(t, text, "the option %s needs a comment", prefix+key)
			if constant, ok := tag.Lookup("default"); ok {
				value = refpage.Code(constant)
			}
			rows = append(rows, refpage.Row(refpage.Code(prefix+key), strings.TrimSuffix(value, "."), text))
			if strings.HasPrefix(kind, "[]") {
				key += "[]"
			}
			inner += key + "."
		}
		kind = strings.TrimLeft(kind, "*[]")
		if structs[kind] != nil && kind != "settingsSpec" && !slices.Contains(tables, kind) {
			rows = append(rows, optionRows(t, structs, tables, inner, structs[kind])...)
		}
	}
	return rows
}
