package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/alecthomas/kong"
)

// Option describes one option, as declared by its struct tags.
type Option struct {
	// Flag is the flag name without leading dashes, and also the configuration file key.
	Flag string
	// Env is the environment variable name.
	Env string
	// Default is empty if the option has no default.
	Default string
	Help    string
	Group   string
	// Placeholder represents the value in help text. It is empty for boolean options.
	Placeholder string
	// InFile reports whether the configuration file can set the option. It is false for --config
	// and for ClientOptions.
	InFile bool
}

// Table describes the fields of [Options] in declaration order.
func Table() []Option {
	table := tableOf(&Options{})
	for i := range table {
		table[i].InFile = table[i].Flag != "config"
	}
	return table
}

// ClientTable describes the fields of [ClientOptions] in declaration order.
func ClientTable() []Option { return tableOf(&ClientOptions{}) }

func tableOf(options any) []Option {
	// kong.New fails only on a malformed struct tag, which is a programming error.
	parser, err := kong.New(options, kong.NoDefaultHelp())
	if err != nil {
		panic(fmt.Sprintf("config: tags of %T: %v", options, err))
	}
	table := make([]Option, 0, len(parser.Model.Flags))
	for _, flag := range parser.Model.Flags {
		o := Option{
			Flag:    flag.Name,
			Env:     EnvName(flag.Name),
			Default: flag.Default,
			Help:    flag.Help,
		}
		if flag.Group != nil {
			o.Group = flag.Group.Title
		}
		if flag.Target.Kind() == reflect.Bool {
			if o.Default == "" {
				o.Default = "false"
			}
		} else {
			o.Placeholder = flag.FormatPlaceHolder()
		}
		table = append(table, o)
	}
	return table
}

// EnvName returns the environment variable name for a flag.
func EnvName(flag string) string {
	return EnvPrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}
