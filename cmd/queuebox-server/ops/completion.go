package ops

import (
	"context"
	"regexp"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/posener/complete"
	"github.com/willabides/kongplete"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
)

// CompleteCommand is the hidden command that the shell runs to get completions for $COMP_LINE.
const CompleteCommand = "__complete"

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

// Help returns the command's detailed help.
func (completionCmd) Help() string {
	return "Put queuebox-server on your PATH, and add one of these lines to your shell's startup file:\n\n" +
		"    eval \"$(queuebox-server completion bash)\"\n" +
		"    source <(queuebox-server completion zsh)  # after compinit\n" +
		"    queuebox-server completion fish | source"
}

// Run prints the script that makes a shell call CompleteCommand for completions. It does not use
// kongplete.InstallCompletions, which supports only the login shell.
func (c *completionCmd) Run(e *Env) error {
	const command = "queuebox-server " + CompleteCommand
	script := "complete -o default -C '" + command + "' queuebox-server\n"
	switch c.Shell {
	case "zsh":
		script = "autoload -U +X bashcompinit && bashcompinit\n" + script
	case "fish":
		script = "complete -c queuebox-server -f -a '(env COMP_LINE=(commandline -cp) " + command + ")'\n"
	}
	return write(e.Stdout, []byte(script))
}

// Complete prints the completions for $COMP_LINE, one per line.
func Complete(parser *kong.Kong, loader *config.Loader, e *Env) error {
	queues := complete.PredictFunc(func(a complete.Args) []string {
		return queueNames(e, loader.Client(connectionArgs(a.Completed)))
	})
	root, err := kongplete.Command(parser,
		kongplete.WithPredictor("queue", queues), kongplete.WithPredictor("file", complete.PredictFiles("*")))
	if err != nil {
		return err
	}
	// Suggest the flags of "serve" at the top level too, because it is the default command.
	root.Flags = root.Sub[parser.Model.DefaultCmd.Name].GlobalFlags
	completer := complete.New(parser.Model.Name, root)
	completer.Out = e.Stdout
	completer.Complete()
	return nil
}

// connectionArgs extracts the connection flags and their values from a partial command line.
func connectionArgs(words []string) []string {
	takesValue := map[string]bool{}
	for _, o := range config.ClientTable() {
		takesValue["--"+o.Flag] = o.Placeholder != ""
	}
	var args []string
	previous := ""
	for _, word := range words {
		flag, _, _ := strings.Cut(word, "=")
		if _, known := takesValue[flag]; known || takesValue[previous] {
			args = append(args, word)
		}
		previous = word
	}
	return args
}

// queueNames fetches up to 1000 queue names for shell completion. It ignores errors, because
// printing them would garble the user's command line.
func queueNames(e *Env, options config.ClientOptions) []string {
	// Suggest only names without shell metacharacters. Bash inserts completions unquoted, so a
	// producer could otherwise inject a command through a queue name.
	shellSafe := regexp.MustCompile(`^[\pL\pN_][\pL\pN_.:/@+-]*$`)
	var names []string
	c := &connection{ClientOptions: options, Timeout: time.Second}
	_ = c.withSession(e, func(ctx context.Context, s *session) error {
		page, err := call(ctx, s, s.admin.ListQueues, &queueboxv1.ListQueuesRequest{PageSize: listPage})
		for _, q := range page.GetQueues() {
			if shellSafe.MatchString(q.GetQueue()) {
				names = append(names, q.GetQueue())
			}
		}
		return err
	})
	return names
}
