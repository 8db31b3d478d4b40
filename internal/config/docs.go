package config

import (
	_ "embed"
	"fmt"
	"strings"
)

// Page renders docs/reference/configuration.md from the option definitions.
func Page() string {
	var b strings.Builder
	b.WriteString(pageHead)
	writeTables(&b, Table())
	writeTables(&b, ClientTable())
	return b.String()
}

func writeTables(b *strings.Builder, table []Option) {
	group := ""
	for _, o := range table {
		if o.Group != group {
			group = o.Group
			fmt.Fprintf(b, "\n## %s\n\n| Flag | Variable | Default | Description |\n|---|---|---|---|\n", group)
		}
		flag := "--" + o.Flag
		if o.Placeholder != "" {
			flag += "=" + o.Placeholder
		}
		value := ""
		if o.Default != "" {
			value = "`" + o.Default + "`"
		}
		fmt.Fprintf(b, "| `%s` | `%s` | %s | %s |\n", flag, o.Env, value, o.Help)
	}
}

//go:embed docs_intro.txt
var pageHead string
