package api

import (
	"regexp"
	"strings"
)

var shellSafe = regexp.MustCompile(`^[\w./:@-]+$`)

// QueueCommand returns the shell command that runs a subcommand, with its flags, on the named queue.
func QueueCommand(subcommand, name string, args ...string) string {
	if strings.HasPrefix(name, "-") {
		subcommand += " --"
	}
	return strings.Join(append([]string{"queuebox-server", subcommand, ShellQuote(name)}, args...), " ")
}

// ShellQuote quotes s for a POSIX shell, if that is necessary.
func ShellQuote(s string) string {
	if shellSafe.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
