package config

import (
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/queuebox/queuebox/internal/redact"
)

// Source is the origin of an option's value.
type Source int

// Sources, in increasing order of precedence.
const (
	FromDefault Source = iota
	FromFile
	FromEnv
	FromFlag
)

// String returns the name shown in the startup banner.
func (s Source) String() string {
	switch s {
	case FromFile:
		return "file"
	case FromEnv:
		return "environment"
	case FromFlag:
		return "flag"
	case FromDefault:
	}
	return "default"
}

// Loader is a [kong.Resolver] that reads options from the environment and the configuration file.
// It replaces kong's own environment support, whose errors would name a flag instead of a variable.
type Loader struct {
	// Secrets learns every value that the Loader reads.
	Secrets redact.Secrets

	table   map[string]Option
	environ []string

	loaded bool
	err    error
	env    map[string]string
	file   file
	origin map[string]Source
	// secretFiles holds the paths that Finish has read, by option.
	secretFiles map[string]string
}

// NewLoader returns a Loader for environ, which has the format of [os.Environ].
func NewLoader(environ []string) *Loader {
	table := map[string]Option{}
	for _, o := range slices.Concat(Table(), ClientTable()) {
		table[o.Flag] = o
	}
	return &Loader{table: table, environ: environ, origin: map[string]Source{}, secretFiles: map[string]string{}}
}

// LearnArguments passes the command line to l.Secrets. It does not parse args, because a secret
// must also be masked in the error for a mistyped command.
func (l *Loader) LearnArguments(args []string) {
	for _, entry := range l.environ {
		if token, ok := strings.CutPrefix(entry, EnvName("token")+"="); ok {
			l.Secrets.Add(token)
		}
	}
	flag := ""
	for _, value := range args {
		next := value
		if name, rest, ok := strings.Cut(value, "="); ok && strings.HasPrefix(name, "-") {
			flag, value = name, rest
		}
		l.Secrets.Learn(value)
		if flag == "--token" || flag == "--payload" {
			l.Secrets.Add(value)
		}
		flag = next
	}
}

// Known reports whether flag names a server or client option.
func (l *Loader) Known(flag string) bool {
	_, known := l.table[flag]
	return known
}

// IsSet reports whether a flag, an environment variable or the configuration file set the option.
func (l *Loader) IsSet(flag string) bool { return l.origin[flag] != FromDefault }

// Validate returns the error saved by Resolve. Resolve does not return the error itself, because
// kong would prefix it with an unrelated flag's name.
func (l *Loader) Validate(*kong.Application) error { return l.err }

// Resolve returns the value for a flag that is not on the command line, or nil to keep the default.
func (l *Loader) Resolve(ctx *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	if !l.Known(flag.Name) {
		return nil, nil // a command-specific flag, such as --timeout
	}
	l.load(ctx)
	if l.err != nil {
		return nil, nil //nolint:nilerr // Validate reports the error
	}
	name := EnvName(flag.Name)
	source := FromEnv
	value, found := l.env[name]
	if !found {
		name, source = flag.Name+" in the configuration file", FromFile
		node, ok := l.file.Options[flag.Name]
		value, found = node.Value, ok
	}
	if !found {
		return nil, nil
	}
	if err := l.checkValue(flag, value); err != nil {
		l.err = fmt.Errorf("%s: %w", name, err)
		return nil, nil // Validate reports the error
	}
	l.origin[flag.Name] = source
	return value, nil
}

// checkValue validates a value from the environment or the configuration file before kong parses
// it. Kong's own error would name the command-line flag, which the user did not set.
func (l *Loader) checkValue(flag *kong.Flag, value string) error {
	scratch := reflect.New(flag.Target.Type()).Elem()
	if err := flag.Parse(kong.Scan().PushTyped(value, kong.FlagValueToken), scratch); err != nil {
		return err
	}
	if flag.Enum != "" && !slices.Contains(strings.Split(flag.Enum, ","), value) {
		return fmt.Errorf("must be one of %s, got %q", flag.Enum, value)
	}
	return nil
}

// load reads the environment and the configuration file on first use. Unknown option names are
// errors, so a typo cannot silently leave an option at its default.
func (l *Loader) load(ctx *kong.Context) {
	if l.loaded {
		return
	}
	l.loaded = true

	for _, path := range ctx.Path {
		if path.Flag != nil {
			l.origin[path.Flag.Name] = FromFlag
		}
	}

	if l.env, l.err = l.readEnv(); l.err != nil {
		return
	}

	path := ""
	for _, flag := range ctx.Flags() {
		if flag.Name != "config" {
			continue
		}
		// Only commands that have a --config flag read the file.
		path = l.env[EnvName("config")]
		if value, ok := ctx.FlagValue(flag).(string); ok && value != "" {
			path = value
		}
	}
	if path != "" {
		l.err = l.file.read(path)
	}

	for key := range l.file.Options {
		l.Secrets.Learn(l.file.Options[key].Value)
	}
}

// Client parses [ClientOptions] from args and the environment, so that shell completion can connect
// to the server. It returns the zero value on any error.
func (l *Loader) Client(args []string) ClientOptions {
	var o ClientOptions
	parser, err := kong.New(&o, kong.NoDefaultHelp(), kong.Resolvers(l))
	if err == nil {
		_, err = parser.Parse(args)
	}
	if err != nil {
		return ClientOptions{}
	}
	return o
}

func (l *Loader) readEnv() (map[string]string, error) {
	known := map[string]bool{}
	for _, o := range l.table {
		known[o.Env] = true
	}
	values := map[string]string{}
	for _, entry := range l.environ {
		name, value, _ := strings.Cut(entry, "=")
		if !strings.HasPrefix(name, EnvPrefix) || strings.HasPrefix(name, testEnvPrefix) {
			continue
		}
		if !known[name] {
			if serviceLink.MatchString(entry) {
				continue
			}
			return nil, fmt.Errorf("unknown environment variable %s; the closest match is %s",
				name, Nearest(name, maps.Keys(known)))
		}
		values[name] = value
		l.Secrets.Learn(value)
	}
	return values, nil
}

// Finish reads the URLs from the files named by --storage-file and --listen-url-file. Call it once
// after parsing. c may be nil.
func (l *Loader) Finish(s *StorageOptions, c *ConnectionOptions) error {
	if err := l.readSecretFile("storage", &s.Storage, s.StorageFile); err != nil || c == nil {
		return err
	}
	return l.readSecretFile("listen-url", &c.ListenURL, c.ListenURLFile)
}

// readSecretFile loads a secret option, such as --storage, into *value from the file named by its
// companion option, such as --storage-file. If both options are set, a flag overrides the
// environment, which overrides the configuration file. Setting both in the same place is an error.
func (l *Loader) readSecretFile(name string, value *string, path string) error {
	file := name + "-file"
	switch {
	case path == "" || l.origin[file] < l.origin[name]:
		return nil
	case l.origin[file] == l.origin[name]:
		return fmt.Errorf("both %s and %s are set; use only one", name, file)
	}
	content, err := ReadSecretFile(path)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	*value = content
	l.Secrets.Learn(content)
	l.origin[name] = l.origin[file]
	l.secretFiles[name] = path
	return nil
}

// SecretFile returns the path from which [Loader.Finish] read an option, such as "storage". It
// returns "" if the option's value did not come from such a file.
func (l *Loader) SecretFile(name string) string { return l.secretFiles[name] }

// ReadSecretFile returns the contents of a file that holds one value. An empty file is an error.
func ReadSecretFile(path string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	// Remove the trailing newline that editors and echo add.
	value := strings.TrimRight(string(content), "\r\n")
	if value == "" {
		return "", fmt.Errorf("%s is empty", path)
	}
	return value, nil
}

// Setting is an explicitly set option. Its value may be secret.
type Setting struct {
	Name   string
	Value  string
	Source Source
}

// Settings returns the explicitly set options in declaration order.
func (l *Loader) Settings(o *Options) []Setting {
	values := o.values()
	var settings []Setting
	for _, option := range Table() {
		source := l.origin[option.Flag]
		if source == FromDefault {
			continue
		}
		settings = append(settings, Setting{Name: option.Flag, Value: values[option.Flag], Source: source})
	}
	return settings
}

// values returns the formatted option values by flag name.
func (o *Options) values() map[string]string {
	parser, err := kong.New(o, kong.NoDefaultHelp())
	if err != nil {
		panic(fmt.Sprintf("config: tags of Options: %v", err))
	}
	values := make(map[string]string, len(parser.Model.Flags))
	for _, flag := range parser.Model.Flags {
		values[flag.Name] = fmt.Sprint(flag.Target.Interface())
	}
	return values
}
