package relay

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// Section is a mapping in the configuration file. Errors from its methods include the YAML path of
// the invalid value, such as "destinations.billing.http.url".
type Section struct {
	// Name is the name of the source, router, destination or schedule that contains the section.
	Name string

	path   string
	node   *yaml.Node
	parser *parser
}

// Errorf returns an error about a field of the section. field may be a dotted path, such as
// "tls.ca", or empty for an error about the whole section.
func (s *Section) Errorf(field, format string, args ...any) error {
	return fmt.Errorf("%s: %w", joinPath(s.path, field), fmt.Errorf(format, args...))
}

func joinPath(path, field string) string { return strings.Trim(path+"."+field, ".") }

// Decode stores the section in the struct that v points to. It uses the yaml tags of the fields and
// rejects unknown keys. An absent field is left unchanged, unless it belongs directly to that struct
// and has a tag such as default:"30s". Decode also reads the value of each [Secret] from its variable
// or file. A time.Duration may be written in days, such as "7d".
func (s *Section) Decode(v any) error {
	target := reflect.ValueOf(v).Elem()
	if err := s.setDefaults(target); err != nil {
		return err
	}
	return s.parser.decode(s.node, s.path, target)
}

func (s *Section) setDefaults(v reflect.Value) error {
	if v.Kind() != reflect.Struct {
		return nil
	}
	for field, value := range v.Fields() {
		if text, ok := field.Tag.Lookup("default"); ok {
			node := &yaml.Node{Kind: yaml.ScalarNode, Value: text}
			if err := s.parser.decode(node, joinPath(s.path, field.Tag.Get("yaml")), value); err != nil {
				return err
			}
		}
	}
	return nil
}

// Template compiles the text of a field that may contain expressions between "{{" and "}}".
func (s *Section) Template(field, text string) (*expr.Template, error) {
	t, err := s.parser.messageEnv.Template(text)
	if err != nil {
		return nil, s.Errorf(field, "%w", err)
	}
	return t, nil
}

// Secret is a value that the configuration names as {env: VARIABLE} or {file: PATH}. The zero value
// is empty. Formatting a Secret does not reveal it.
type Secret struct{ value func() string }

// Value returns the secret, or "" if it is not configured.
func (s Secret) Value() string {
	if s.value == nil {
		return ""
	}
	return s.value()
}

// TextOrSecret is an option that is either written in the configuration or named as a [Secret].
type TextOrSecret struct {
	Text   string
	Secret Secret
}

// TLS configures the client side of a TLS connection. Its files are in PEM format.
type TLS struct {
	// A file of certificates to trust instead of the system's root certificates.
	CA string `yaml:"ca"`
	// A file with a client certificate.
	Cert string `yaml:"cert"`
	// A file with the client certificate's private key.
	Key string `yaml:"key"`
	// The name to verify.
	// Default: The host name.
	ServerName string `yaml:"server-name"`
}

// TLS builds a tls.Config from t, the decoded value of the section's "tls" field. It reads the
// certificate and key files that t names. It returns nil if t is nil.
func (s *Section) TLS(t *TLS) (*tls.Config, error) {
	if t == nil {
		return nil, nil //nolint:nilnil // TLS is optional
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: t.ServerName}
	if t.CA != "" {
		data, err := os.ReadFile(s.parser.resolve(t.CA))
		if err != nil {
			return nil, s.Errorf("tls.ca", "%w", err)
		}
		s.parser.depend(s.path, string(data))
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(data) {
			return nil, s.Errorf("tls.ca", "%s contains no PEM certificate", t.CA)
		}
	}
	if (t.Cert == "") != (t.Key == "") {
		return nil, s.Errorf("tls", "set both cert and key, or neither")
	}
	if t.Cert != "" {
		pair, err := tls.LoadX509KeyPair(s.parser.resolve(t.Cert), s.parser.resolve(t.Key))
		if err != nil {
			return nil, s.Errorf("tls.cert", "%w", err)
		}
		s.parser.depend(s.path, fmt.Sprint(pair.Certificate)) // the certificate determines the key
		config.Certificates = []tls.Certificate{pair}
		s.parser.secretFiles = append(s.parser.secretFiles, s.parser.resolve(t.Key))
	}
	return config, nil
}

// parser holds the state of one call to Parse.
type parser struct {
	ParseOptions

	messageEnv, sourceEnv expr.Env
	// secrets lists the value of every Secret that has been read.
	secrets []string
	// secretFiles lists the files that secrets and private keys were read from.
	secretFiles []string
	// inputs lists the options of the stage being parsed, and the secrets and files that they name. A
	// reload restarts the stage if the list changes.
	inputs []string
}

// depend adds a value to p.inputs. No running stage depends on queue-settings.
func (p *parser) depend(path, value string) {
	if !strings.Contains(path+".", ".queue-settings.") {
		p.inputs = append(p.inputs, fmt.Sprintf("%q=%q", path, value))
	}
}

func (p *parser) resolve(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(p.Dir, path)
}

// decode stores node in v. It replaces yaml.Node.Decode, whose errors have no YAML path and may
// quote a secret that was written in the file by mistake.
func (p *parser) decode(node *yaml.Node, path string, v reflect.Value) error {
	for node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	p.depend(path, node.Value)

	invalid := func(want string) error { return fmt.Errorf("%s: want %s (line %d)", path, want, node.Line) }
	switch target := v.Addr().Interface().(type) {
	case *yaml.Node:
		*target = *node
		return nil
	case *Secret:
		return p.decodeSecret(node, path, target)
	case *TextOrSecret:
		if node.Kind == yaml.MappingNode {
			return p.decodeSecret(node, path, &target.Secret)
		}
		v = reflect.ValueOf(&target.Text).Elem()
	case *time.Duration:
		var err error
		if *target, err = duration.Parse(node.Value); err != nil || *target < 0 {
			return invalid("a duration such as 250ms, 30s, 12h or 7d")
		}
		return nil
	}

	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return p.decode(node, path, v.Elem())
	case reflect.Struct, reflect.Map:
		if node.Kind != yaml.MappingNode {
			return invalid("a mapping")
		}
		return p.decodeMapping(node, path, v)
	case reflect.Slice:
		if node.Kind != yaml.SequenceNode {
			return invalid("a list")
		}
		v.Set(reflect.MakeSlice(v.Type(), len(node.Content), len(node.Content)))
		for i, item := range node.Content {
			if err := p.decode(item, fmt.Sprintf("%s[%d]", path, i), v.Index(i)); err != nil {
				return err
			}
		}
		return nil
	default:
		tag := node.ShortTag()
		wrongTag := tag == "!!null" || tag == "!!binary" || (v.CanInt() && tag == "!!float")
		if !wrongTag && node.Decode(v.Addr().Interface()) == nil {
			return nil
		}
		if v.Kind() == reflect.String {
			return invalid("text; quote a value that starts with { or [")
		}
		return invalid("a value of type " + v.Kind().String())
	}
}

// decodeMapping decodes a YAML mapping into a map or a struct. A key that matches no struct field
// is stored in the struct's map tagged ",inline". Without such a map, the key is an error.
func (p *parser) decodeMapping(node *yaml.Node, path string, v reflect.Value) error {
	fields, rest := map[string]reflect.Value{}, v
	if v.Kind() == reflect.Struct {
		rest = structFields(v, fields)
	}

	seen := map[string]bool{}
	for i := 0; i < len(node.Content); i += 2 {
		key, value := node.Content[i].Value, node.Content[i+1]
		at := joinPath(path, key)
		field, known := fields[key]
		switch {
		case seen[key]:
			return fmt.Errorf("%s: appears twice (line %d)", at, node.Content[i].Line)
		case !known && !rest.IsValid():
			return fmt.Errorf("%s: unknown key (line %d); use one of %s", at, node.Content[i].Line, keysOf(fields))
		case !known:
			field = reflect.New(rest.Type().Elem()).Elem()
		}

		seen[key] = true
		if err := p.decode(value, at, field); err != nil {
			return err
		}

		if !known {
			if rest.IsNil() {
				rest.Set(reflect.MakeMap(rest.Type()))
			}
			rest.SetMapIndex(reflect.ValueOf(key), field)
		}
	}
	return nil
}

// structFields adds each field of the struct v to fields, keyed by its yaml tag. It descends into
// structs tagged ",inline". It returns the map field of v that is tagged ",inline", if any.
func structFields(v reflect.Value, fields map[string]reflect.Value) (rest reflect.Value) {
	for i := range v.NumField() {
		switch tag := v.Type().Field(i).Tag.Get("yaml"); {
		case tag == ",inline" && v.Field(i).Kind() == reflect.Map:
			rest = v.Field(i)
		case tag == ",inline":
			structFields(v.Field(i), fields)
		case tag != "":
			fields[tag] = v.Field(i)
		}
	}
	return rest
}

func keysOf[V any](m map[string]V) string { return strings.Join(slices.Sorted(maps.Keys(m)), ", ") }

func (p *parser) decodeSecret(node *yaml.Node, path string, s *Secret) error {
	var from struct {
		Env  string `yaml:"env"`
		File string `yaml:"file"`
	}
	if p.decode(node, path, reflect.ValueOf(&from).Elem()) != nil || (from.Env == "") == (from.File == "") {
		return fmt.Errorf("%s: want {env: VARIABLE} or {file: PATH} (line %d); a secret cannot be written in this file", path, node.Line)
	}
	var value string
	if from.Env != "" {
		if value = p.Getenv(from.Env); strings.TrimSpace(value) == "" {
			return fmt.Errorf("%s: environment variable %s is not set, empty or only white space", path, from.Env)
		}
	} else {
		p.secretFiles = append(p.secretFiles, p.resolve(from.File))
		data, err := os.ReadFile(p.resolve(from.File))
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if value = strings.TrimRight(string(data), "\r\n"); strings.TrimSpace(value) == "" {
			return fmt.Errorf("%s: %s is empty or only white space", path, from.File)
		}
	}
	p.secrets = append(p.secrets, value)
	p.depend(path, value)
	s.value = func() string { return value }
	return nil
}
