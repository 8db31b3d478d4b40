package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/test/testutil/refpage"
)

func TestReference_Commands(t *testing.T) {
	const page = "../../docs/reference/cli.md"
	parser, err := kong.New(&commands{}, kong.Name("queuebox-server"), config.Durations(), ops.Limits())
	require.NoError(t, err)
	leaves := parser.Model.Leaves(true)

	// shared maps the row of a flag that many commands accept to a link that replaces it.
	shared := map[string]string{}
	for _, set := range []struct{ command, group, link string }{
		{"whoami", "Connection", "[connection flags](#connecting)"},
		{"messages count", "Filter", "[filters](#filters)"},
		{"queues create", "Settings", "[queue settings](#queue-settings)"},
	} {
		at := slices.IndexFunc(leaves, func(n *kong.Node) bool { return n.Path() == set.command })
		var rows []string
		for _, flag := range leaves[at].Flags {
			if flag.Tag.Group == set.group {
				rows = append(rows, flagRow(flag))
				shared[flagRow(flag)] = set.link
			}
		}
		refpage.Check(t, page, "the flags of "+set.command, refpage.Table(rows, "Flag", "Meaning"))
	}

	var text strings.Builder
	for _, command := range leaves {
		fmt.Fprintf(&text, "### %s\n\n%s\n\n", command.Path(), helpMarkdown(command.Help))
		switch {
		case command == parser.Model.DefaultCmd:
			text.WriteString("[Configuration](configuration.md) lists its options.\n\n")
		case !strings.HasPrefix(command.Help, "Same as "):
			text.WriteString(commandEntry(command, shared))
		}
	}
	refpage.Check(t, page, "the commands' help", text.String())
}

func commandEntry(command *kong.Node, shared map[string]string) string {
	usage := []string{command.FullPath()}
	var rows, links []string
	for _, arg := range command.Positional {
		usage = append(usage, arg.Summary())
		if arg.Help != "Queue name." {
			rows = append(rows, refpage.Row(refpage.Code("<"+arg.Name+">"), helpMarkdown(arg.Help)))
		}
	}
	options := config.Table()
	for _, flag := range command.Flags {
		link := shared[flagRow(flag)]
		if at := slices.IndexFunc(options, func(o config.Option) bool { return o.Flag == flag.Name }); at >= 0 {
			link = fmt.Sprintf("[`--%s`](configuration.md#%s)", flag.Name, strings.ToLower(options[at].Group))
		}
		if flag.Name == "output" {
			link = "[`-o`](#output-and-exit-codes)"
		}
		if link == "" {
			rows = append(rows, flagRow(flag))
		} else if !slices.Contains(links, link) {
			links = append(links, link)
		}
	}
	text := "Usage: " + refpage.Code(strings.Join(usage, " "))
	if len(links) > 0 {
		text += ", with " + strings.Join(links, ", ")
	}
	text += "\n\n"
	if command.Detail != "" {
		text += helpMarkdown(command.Detail) + "\n\n"
	}
	if len(rows) > 0 {
		text += refpage.Table(rows, "Argument or flag", "Meaning") + "\n"
	}
	return text
}

func flagRow(flag *kong.Flag) string {
	help := helpMarkdown(flag.Help)
	if flag.HasDefault && !flag.IsBool() && !strings.Contains(help, "Default ") {
		help += " Default " + flag.Default + "."
	}
	return refpage.Row(refpage.Code(flag.String()), help)
}

// helpMarkdown formats the flags and the quoted text in help as code.
func helpMarkdown(help string) string {
	return regexp.MustCompile(`\B'([^']+)'\B|\B(--[a-z][a-z=-]*|-o json|'')`).ReplaceAllString(help, "`$1$2`")
}
