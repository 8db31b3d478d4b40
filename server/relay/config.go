package relay

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/server/internal/compression"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// Config is a validated relay configuration. Pass each Config to only one call of [New] or
// [Relay.Reload].
type Config struct {
	sources      []*Source
	routers      []*router
	destinations []*destination
	schedules    []*scheduleStage
	queues       queuePlans
	redactor     *strings.Replacer
	secretFiles  []string
}

// ParseOptions supplies the protocols, files and environment variables that a configuration can
// refer to.
type ParseOptions struct {
	// Protocols lists the protocols that sources and destinations may use.
	Protocols []Protocol
	// Dir is the directory against which relative file names are resolved.
	Dir string
	// Getenv reads the variables that hold secrets. The default is os.Getenv.
	Getenv func(string) string
	// OtherKeys lists top-level keys that Parse ignores, because they configure something else.
	OtherKeys []string
}

// Sections returns the top-level keys of a relay configuration.
func Sections() []string { return []string{"sources", "routers", "destinations", "schedules"} }

// Parse validates a YAML configuration and reads the secrets and certificates that it names. It
// does not use the network. It stops at the first invalid setting, and the error names the YAML
// path of that setting. The format is described in docs/reference/relay.md.
func Parse(data []byte, opts ParseOptions) (*Config, error) {
	if opts.Getenv == nil {
		opts.Getenv = os.Getenv
	}

	p := &parser{ParseOptions: opts, messageEnv: expr.NewEnv(false), sourceEnv: expr.NewEnv(true)}
	sections, err := p.sections(data)
	if err != nil {
		return nil, err
	}

	c := &Config{queues: queuePlans{}}
	// Parse the destinations first, because a router's routes can refer to a destination by name.
	if c.destinations, err = parseEach(c, sections["destinations"], parseDestination); err != nil {
		return nil, err
	}
	if c.routers, err = parseEach(c, sections["routers"], parseRouter); err != nil {
		return nil, err
	}
	if c.sources, err = parseEach(c, sections["sources"], parseSource); err != nil {
		return nil, err
	}
	if c.schedules, err = parseEach(c, sections["schedules"], parseSchedule); err != nil {
		return nil, err
	}

	// Build the redactor, which removes secrets from error text. It must try longer secrets first,
	// because one secret may contain another.
	slices.SortFunc(p.secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	pairs := make([]string, 0, 2*len(p.secrets))
	for _, secret := range p.secrets {
		pairs = append(pairs, secret, "(secret)")
	}
	c.redactor = strings.NewReplacer(pairs...)
	c.secretFiles = p.secretFiles
	return c, checkCycles(c.routers)
}

// SecretFiles returns the paths of the secrets and private keys that the configuration names.
func (c *Config) SecretFiles() []string { return c.secretFiles }

// HasWebhooks reports whether any source receives webhooks, in which case the server must listen
// for them on its inbox address.
func (c *Config) HasWebhooks() bool {
	return slices.ContainsFunc(c.sources, func(s *Source) bool { return s.webhook != nil })
}

// stages returns the sources, schedules, routers and destinations, in that order.
func (c *Config) stages() (all []runner) {
	for _, s := range c.sources {
		all = append(all, s)
	}
	for _, s := range c.schedules {
		all = append(all, s)
	}
	for _, r := range c.routers {
		all = append(all, r)
	}
	for _, d := range c.destinations {
		all = append(all, d)
	}
	return all
}

// stageName matches the valid names of sources, routers, destinations and schedules. The syntax is
// restricted because these names appear in URLs, headers and metric labels.
var stageName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$`)

// sections returns the entries under each top-level key, sorted by name.
func (p *parser) sections(data []byte) (map[string][]*Section, error) {
	var document yaml.Node
	if err := yaml.NewDecoder(bytes.NewReader(data)).Decode(&document); errors.Is(err, io.EOF) {
		return map[string][]*Section{}, nil
	} else if err != nil {
		return nil, err
	}
	var top map[string]yaml.Node
	if err := p.decode(document.Content[0], "", reflect.ValueOf(&top).Elem()); err != nil && document.Content[0].Tag != "!!null" {
		return nil, err
	}

	sections := map[string][]*Section{}
	for _, key := range slices.Sorted(maps.Keys(top)) {
		node := top[key]
		if slices.Contains(p.OtherKeys, key) {
			continue
		}
		if !slices.Contains(Sections(), key) {
			return nil, fmt.Errorf("%s: unknown key; the relay's sections are %s", key, strings.Join(Sections(), ", "))
		}

		var entries map[string]yaml.Node
		if err := p.decode(&node, key, reflect.ValueOf(&entries).Elem()); err != nil && node.Tag != "!!null" {
			return nil, err
		}

		for _, name := range slices.Sorted(maps.Keys(entries)) {
			s := &Section{Name: name, path: key + "." + name, node: new(entries[name]), parser: p}
			if !stageName.MatchString(name) {
				return nil, s.Errorf("", `invalid name; use up to 64 letters, digits, "_", "." and "-", starting with a letter or digit`)
			}
			sections[key] = append(sections[key], s)
		}
	}
	return sections, nil
}

func parseEach[T runner](c *Config, sections []*Section, parse func(*Config, *Section) (T, error)) (all []T, err error) {
	all = make([]T, len(sections))
	for i, s := range sections {
		p := s.parser
		p.inputs = nil
		if all[i], err = parse(c, s); err != nil {
			return nil, err
		}
		slices.Sort(p.inputs)
		all[i].base().fingerprint = fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", p.inputs)))
	}
	return all, nil
}

// protocol returns the protocol of s, which is the section of a source or destination. It also
// returns the subsection under the protocol's key, such as "kafka". spec points to the struct that
// s was decoded into. rest holds the keys that match no field of that struct.
func (s *Section) protocol(spec any, rest map[string]yaml.Node) (*Protocol, *Section, error) {
	protocols, known := map[string]*Protocol{}, map[string]reflect.Value{}
	structFields(reflect.ValueOf(spec).Elem(), known)
	for i, p := range s.parser.Protocols {
		protocols[p.Name] = &s.parser.Protocols[i]
		known[p.Name] = reflect.Value{}
	}
	keys := slices.Sorted(maps.Keys(rest))
	for _, key := range keys {
		if protocols[key] == nil {
			return nil, nil, s.Errorf(key, "unknown key (line %d); use one of %s", rest[key].Line, keysOf(known))
		}
	}
	if len(keys) != 1 {
		return nil, nil, s.Errorf("", "set exactly one of %s", keysOf(protocols))
	}
	return protocols[keys[0]], &Section{Name: s.Name, path: joinPath(s.path, keys[0]), node: new(rest[keys[0]]), parser: s.parser}, nil
}

// field is a compiled expression and its YAML path in the configuration. Expr is nil if the
// configuration does not set the expression.
type field struct {
	*expr.Expr

	path string
}

func (s *Section) compile(env expr.Env, name, source string, kind expr.Kind) (field, error) {
	x, err := env.Compile(source, kind)
	if err != nil {
		return field{}, s.Errorf(name, "%w", err)
	}
	return field{x, joinPath(s.path, name)}, nil
}

// failed adds the expression's path to an evaluation error.
func (f field) failed(err error) error { return fmt.Errorf("%s: %w", f.path, err) }

// transformSpec holds the options that configure how a source, route or destination rewrites a
// payload.
type transformSpec struct {
	// An [expression](#expressions) whose result replaces the payload.
	Transform string `yaml:"transform"`
	// `reject`, or `original` to forward the original payload if `transform` fails.
	// Default: `reject`.
	OnError string `yaml:"on-error"`
}

type transform struct {
	field

	keepOriginal bool
}

// transform compiles spec. For error messages, prefix is the YAML path from s to the mapping that
// contains spec, or "" if that mapping is s itself.
func (s *Section) transform(env expr.Env, prefix string, spec transformSpec) (t transform, err error) {
	if t.keepOriginal = spec.OnError == "original"; !t.keepOriginal && spec.OnError != "" && spec.OnError != "reject" {
		return t, s.Errorf(joinPath(prefix, "on-error"), "is %q; use reject or original", spec.OnError)
	}
	t.field, err = s.compile(env, joinPath(prefix, "transform"), spec.Transform, expr.Any)
	return t, err
}

// apply returns the payload, content type and attributes to forward. Without a transform, and for a
// tombstone, they are unchanged. It calls countFailure if the transform fails, even if the
// original payload is forwarded.
func (t *transform) apply(in *expr.Input, countFailure func()) (_ []byte, contentType string, attributes map[string]string, _ error) {
	if t.Expr == nil || in.Tombstone() {
		return in.Raw, in.ContentType, in.Attributes, nil
	}
	data, isJSON, err := t.Payload(in)
	if err != nil {
		countFailure()
		if t.keepOriginal {
			return in.Raw, in.ContentType, in.Attributes, nil
		}
		return nil, "", nil, t.failed(err)
	}
	contentType = in.ContentType
	attributes = maps.Clone(in.Attributes)
	delete(attributes, compression.Attribute)
	// A structured CloudEvent keeps its type only if the result is still an event.
	structured := hasType(contentType, StructuredType)
	noLongerEvent := structured && !IsCloudEvent(data)
	if noLongerEvent || (!structured && isJSON) {
		contentType = ""
		if isJSON {
			contentType = "application/json"
		}
		delete(attributes, eventPrefix+"datacontenttype")
	}
	return data, contentType, attributes, nil
}
