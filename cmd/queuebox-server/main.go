// Command queuebox-server runs and administers a QueueBox server. By default it stores messages in
// a SQLite file in the working directory and listens on loopback. See docs/reference/cli.md and
// docs/reference/configuration.md.
package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	_ "time/tzdata" // schedules need time zones, and the container image has no zone files
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/internal/gctune"
)

// Exit codes. exitUsage means an invalid command line, environment variable or configuration file.
const (
	exitFailure = 1
	exitUsage   = 2
)

type commands struct {
	Serve       serveCmd       `cmd:"" default:"withargs" help:"Run the server (default)."`
	Migrate     migrateCmd     `cmd:"" help:"Create, upgrade or repair the database schema."`
	Doctor      doctorCmd      `cmd:"" help:"Check the database and print a remedy for each problem. Exits with 1 if a problem would keep QueueBox from running correctly."`
	Token       tokenCmd       `cmd:"" help:"Bearer tokens: create, list, revoke."`
	Relay       relayCmd       `cmd:"" help:"Sources, routers and destinations: test, replay."`
	Version     versionCmd     `cmd:"" help:"Print the version."`
	Healthcheck healthcheckCmd `cmd:"" help:"Check the local server's health. Exits with 0 if it is healthy."`

	ops.Commands
}

// app holds the dependencies that kong passes to each command.
type app struct {
	loader *config.Loader
	// stdout and stderr mask secrets (A12).
	stdout io.Writer
	stderr io.Writer
	// data is standard output without masking, for what the user asked to see, such as a new token.
	data io.Writer
}

func main() {
	gctune.SetGRPCBufferPool()
	// Only libraries use the standard logger, and net/http quotes a peer's response in it (A12).
	log.SetOutput(io.Discard)
	os.Exit(run(os.Args[1:], os.Environ(), os.Stdout, os.Stderr))
}

func run(args, environ []string, stdout, stderr io.Writer) int {
	var (
		c        commands
		helped   bool
		helpCode int
	)
	loader := config.NewLoader(environ)
	loader.LearnArguments(args)
	env := ops.NewEnv(os.Stdin, stdout, stderr)
	stderr = loader.Secrets.Writer(stderr)
	env.Stderr = stderr
	a := &app{loader: loader, stdout: loader.Secrets.Writer(stdout), stderr: stderr, data: stdout}

	parser, err := kong.New(&c,
		kong.Name("queuebox-server"),
		kong.Description("A message queue with fenced claims, backed by your database.\n\n"+
			"For a command's options, run: queuebox-server serve --help"),
		kong.Writers(stdout, stderr),
		kong.Resolvers(a.loader),
		config.Durations(),
		ops.Limits(),
		ops.Conditions(),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.ValueFormatter(a.formatHelp),
		kong.Bind(a, env),
		// Return from run after --help instead of letting kong call os.Exit.
		kong.Exit(func(code int) { helped, helpCode = true, code }),
	)
	if err != nil {
		return printError(stderr, fmt.Errorf("command line: %w", err), exitFailure)
	}

	if len(args) > 0 && args[0] == ops.CompleteCommand {
		if err := ops.Complete(parser, a.loader, env); err != nil {
			return printError(stderr, err, exitFailure)
		}
		return 0
	}

	if len(args) > 0 && args[0] == "help" {
		args = append(slices.Clone(args[1:]), "--help")
	}
	if len(args) == 1 && args[0] == "--version" {
		args = []string{"version"}
	}
	if err := checkUTF8(args); err != nil {
		return printError(stderr, err, exitUsage)
	}
	args = commandFirst(parser.Model.Node, args)
	if err := checkCommand(parser.Model.Node, args); err != nil {
		return printError(stderr, err, exitUsage)
	}

	ctx, err := parser.Parse(args)
	if helped {
		return helpCode
	}
	if err != nil {
		return printError(stderr, fmt.Errorf("%s (see queuebox-server %s)", parseErrorText(err), helpFor(parser.Model.Node, args)), exitUsage)
	}

	if err := ctx.Run(); err != nil {
		code := exitFailure
		_, serverUsage := errors.AsType[usageError](err)
		if _, opsUsage := errors.AsType[ops.UsageError](err); serverUsage || opsUsage {
			code = exitUsage
		}
		if exit, ok := errors.AsType[ops.ExitError](err); ok {
			code = exit.Code
		}
		return printError(stderr, err, code)
	}
	return 0
}

// checkUTF8 rejects invalid UTF-8. Kong would otherwise substitute U+FFFD, silently changing a
// payload or queue name.
func checkUTF8(args []string) error {
	for i, arg := range args {
		if !utf8.ValidString(arg) {
			return fmt.Errorf("argument %d is not valid UTF-8; for a binary payload, use --payload-file=PATH", i+1)
		}
	}
	return nil
}

// checkCommand rejects a misspelled command. Kong would otherwise report it as an unexpected
// argument of the default serve command.
func checkCommand(root *kong.Node, args []string) error {
	names := make([]string, 0, len(root.Children))
	for _, child := range root.Children {
		names = append(names, child.Name)
	}
	if len(args) == 0 || strings.HasPrefix(args[0], "-") || slices.Contains(names, args[0]) {
		return nil
	}
	var paths []string
	for _, leaf := range root.Leaves(true) {
		if leaf.Name == args[0] {
			paths = append(paths, strconv.Quote(leaf.Parent.Name+" "+leaf.Name))
		}
	}
	if len(paths) > 0 {
		return fmt.Errorf("unknown command %q; did you mean %s? (see queuebox-server --help)", args[0], strings.Join(paths, " or "))
	}
	return fmt.Errorf("unknown command %q; the closest match is %q (see queuebox-server --help)", args[0], config.Nearest(args[0], slices.Values(names)))
}

// parseErrorText simplifies kong's messages for a missing flag value. It omits a surplus argument,
// which may be a payload or a password, unless kong recognizes it as a misspelled command.
func parseErrorText(err error) string {
	text := err.Error()
	if strings.HasPrefix(text, "unexpected argument ") && !strings.HasSuffix(text, `"?`) {
		return "unexpected argument; check the command's name and whether a value needs a flag"
	}
	flag, rest, _ := strings.Cut(text, ": ")
	if strings.HasPrefix(rest, "missing value") || strings.HasSuffix(rest, "(<EOL>)") || strings.Contains(rest, "(long flag)") {
		return flag + " needs a value"
	}
	return text
}

// commandFirst moves the command and subcommand in front of any flags that precede them. Kong would
// otherwise parse those flags as flags of the default serve command.
func commandFirst(node *kong.Node, args []string) []string {
	var words, flags []string
	for len(args) > 0 && args[0] != "--" && len(node.Children) > 0 {
		if strings.HasPrefix(args[0], "-") {
			n := 1
			if len(args) > 1 && takesValue(node, args[0]) {
				n = 2
			}
			flags = append(flags, args[:n]...)
			args = args[n:]
			continue
		}
		at := slices.IndexFunc(node.Children, func(child *kong.Node) bool { return child.Name == args[0] })
		if at < 0 {
			break
		}
		node = node.Children[at]
		words = append(words, args[0])
		args = args[1:]
	}
	return slices.Concat(words, flags, args)
}

// takesValue reports whether arg is a flag whose value is the next argument. It searches the flags
// of node and of all its subcommands.
func takesValue(node *kong.Node, arg string) bool {
	return slices.ContainsFunc(node.Flags, func(f *kong.Flag) bool {
		return !f.IsBool() && (arg == "--"+f.Name || arg == "-"+string(f.Short))
	}) || slices.ContainsFunc(node.Children, func(child *kong.Node) bool { return takesValue(child, arg) })
}

// helpFor finds the command named in args and returns the arguments that show its help, such as
// "queues list --help".
func helpFor(root *kong.Node, args []string) string {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") {
		return "serve --help"
	}
	var words strings.Builder
	node := root
	for _, arg := range args {
		at := slices.IndexFunc(node.Children, func(child *kong.Node) bool { return child.Name == arg })
		if at < 0 {
			break
		}
		node = node.Children[at]
		words.WriteString(arg + " ")
	}
	return words.String() + "--help"
}

// usageError wraps an error caused by invalid input, so that the program exits with code exitUsage.
type usageError struct{ error }

// printError prints err and returns code. It joins the lines of a multi-line error, such as one
// from a database driver.
func printError(stderr io.Writer, err error, code int) int {
	lines := strings.FieldsFunc(err.Error(), func(r rune) bool { return r == '\n' || r == '\r' })
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	_, _ = fmt.Fprintln(stderr, "queuebox-server: "+strings.Join(lines, " "))
	return code
}

// formatHelp appends an option's default and environment variable to its help. Kong's env tag would
// also show the variable, but it would make kong read the variable and bypass config.Loader.
func (a *app) formatHelp(value *kong.Value) string {
	if value.Flag == nil || !a.loader.Known(value.Name) {
		return value.Help
	}
	start := ""
	if value.HasDefault {
		start = "default " + value.Default + ", "
	}
	return value.Help + " (" + start + "$" + config.EnvName(value.Name) + ")"
}
