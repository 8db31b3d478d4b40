// Package expr evaluates the relay's filters, keys, templates and transforms. They are written in
// the Common Expression Language, https://cel.dev. See docs/reference/relay.md.
package expr

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/ext"
	"cel.dev/cel-go/interpreter"

	"github.com/queuebox/queuebox/server/internal/compression"
)

// costLimit ends an evaluation after about this many basic operations, so that a large message
// cannot occupy a CPU for long.
const costLimit = 1_000_000

// These limit a payload after decompression. Each parsed value takes about 100 bytes of memory.
const maxDecodedBytes, maxDecodedValues = 16 << 20, 1 << 20

// maxCachedBytes is the largest decompressed payload that an Input keeps after an evaluation.
const maxCachedBytes = 1 << 20

const notDecoded = "the payload cannot be decompressed; it must be valid gzip or deflate data of at most 16 MiB and a million values"

// TombstoneAttribute is "true" on a message that stands for a Kafka record without a value.
const TombstoneAttribute = "kafka-tombstone"

// Input holds the variables of an expression. It is not safe for concurrent use.
type Input struct {
	// Raw is the payload. The variable "body" is its JSON value or its form fields, which are parsed
	// on first use.
	Raw         []byte
	ContentType string
	Attributes  map[string]string
	Topic, Key  string
	// Headers holds an incoming event's headers, with lowercase names. Only the expressions that are
	// configured on a source can read it.
	Headers map[string]string

	body, decoded ref.Val
}

// Tombstone reports whether the message is marked with [TombstoneAttribute].
func (in *Input) Tombstone() bool { return in.Attributes[TombstoneAttribute] == "true" }

// Decoded returns the payload after decompression, and whether it can be decompressed.
func (in *Input) Decoded() ([]byte, bool) {
	if in.decoded == nil {
		data, err := compression.Decode(in.Attributes[compression.Attribute], in.Raw, maxDecodedBytes)
		count := func(c byte) int { return bytes.Count(data, []byte{c}) }
		in.decoded = types.Bytes(data)
		tooManyValues := len(data) > len(in.Raw) && count(',')+count('[')+count('{') > maxDecodedValues
		if err != nil || tooManyValues {
			in.decoded = types.NewErrFromString(notDecoded)
		}
	}
	data, ok := in.decoded.(types.Bytes)
	return data, ok
}

// activation exposes an Input to CEL.
type activation struct{ *Input }

func (a activation) Parent() interpreter.Activation { return nil }

func (a activation) ResolveName(name string) (any, bool) {
	switch name {
	case "body":
		switch data, ok := a.Decoded(); {
		case !ok:
			return a.decoded, true
		case len(data) == 0 && a.Tombstone():
			return types.NullValue, true
		case a.body == nil:
			a.body = parsePayload(data, a.ContentType)
		}
		return a.body, true
	case "raw":
		a.Decoded()
		return a.decoded, true
	case "attributes":
		return a.Attributes, true
	case "headers":
		return a.Headers, true
	case "topic":
		return types.String(a.Topic), true
	case "key":
		return types.String(a.Key), true
	}
	return nil, false
}

// Env compiles expressions.
type Env struct{ env func() (*cel.Env, error) }

// NewEnv returns an Env. If headers is true, its expressions can read the variable "headers".
func NewEnv(headers bool) Env {
	return Env{sync.OnceValues(func() (*cel.Env, error) {
		textMap := cel.MapType(cel.StringType, cel.StringType)
		options := []cel.EnvOption{
			cel.Variable("body", cel.DynType), cel.Variable("raw", cel.BytesType), cel.Variable("attributes", textMap),
			cel.Variable("topic", cel.StringType), cel.Variable("key", cel.StringType),
			cel.OptionalTypes(), cel.CrossTypeNumericComparisons(true), ext.Strings(), ext.Encoders(),
		}
		if headers {
			options = append(options, cel.Variable("headers", textMap))
		}
		return cel.NewEnv(slices.Concat(options, unwrappers(), jsonFunctions())...)
	})}
}

// Kind is the type that an expression must have.
type Kind int

const (
	// Any accepts every type.
	Any Kind = iota
	// Condition accepts a boolean.
	Condition
	// Text accepts a string or an integer.
	Text
)

// Expr is a compiled expression. It is safe for concurrent use.
type Expr struct {
	program cel.Program
	ast     *cel.Ast
	// inflating is held while the expression reads a compressed payload. Otherwise, many small
	// messages could each expand to hundreds of megabytes at the same time.
	inflating sync.Mutex
}

// Compile parses an expression and checks its type, as far as that is known without a message. It
// returns nil if source is empty.
func (e Env) Compile(source string, kind Kind) (*Expr, error) {
	if source == "" {
		return nil, nil //nolint:nilnil // an absent option
	}

	env, err := e.env()
	if err != nil {
		return nil, err
	}
	ast, issues := env.Compile(source)
	if issues.Err() != nil {
		first := issues.Errors()[0]
		hint := ""
		if strings.HasPrefix(first.Message, "undeclared reference") {
			hint = `; read a field as body.NAME, and write constant text as '"TEXT"'`
		}
		return nil, fmt.Errorf("invalid expression at column %d: %s%s", first.Location.Column()+1, first.Message, hint)
	}

	switch got := ast.OutputType().Kind(); {
	case got == types.DynKind:
	case kind == Condition && got != types.BoolKind:
		return nil, fmt.Errorf("the expression has type %s; want a boolean", ast.OutputType())
	case kind == Text && got != types.StringKind && got != types.IntKind && got != types.UintKind:
		return nil, fmt.Errorf("the expression has type %s; want a string or an integer", ast.OutputType())
	}
	for _, r := range ast.NativeRep().ReferenceMap() {
		if slices.ContainsFunc(r.OverloadIDs, func(id string) bool { return strings.HasPrefix(id, "yaml_") }) {
			return nil, errors.New("the yaml functions are not available, because their cost has no bound; use json.encode or json.parse")
		}
	}

	unwrapOperands(ast.NativeRep())
	program, err := env.Program(ast, cel.CostLimit(costLimit), jsonCosts())
	if err != nil {
		return nil, fmt.Errorf("invalid expression: %w", err)
	}
	return &Expr{program: program, ast: ast}, nil
}

func (e *Expr) eval(in *Input) (ref.Val, error) {
	if in.Attributes[compression.Attribute] != "" {
		e.inflating.Lock()
		defer func() {
			if data, _ := in.decoded.(types.Bytes); len(data) > maxCachedBytes {
				in.body = nil
				in.decoded = nil
			}
			e.inflating.Unlock()
		}()
	}
	v, _, err := e.program.Eval(activation{in})
	if err == nil {
		return v, nil
	}
	text := e.describe(err.Error())
	if failed, ok := errors.AsType[*types.Err](err); ok {
		if at := e.ast.NativeRep().SourceInfo().GetStartLocation(failed.NodeID()); at.Line() > 0 {
			text += fmt.Sprintf(" (line %d, column %d)", at.Line(), at.Column()+1)
		}
	}
	return nil, errors.New(text)
}

// describe returns the kind of an evaluation error. The text of the error can quote the payload, so
// the result contains only fixed text and parts of the expression (A12). CEL has no error codes.
func (e *Expr) describe(text string) string {
	if key, ok := strings.CutPrefix(text, "no such key: "); ok && strings.Contains(e.ast.Source().Content(), "."+key) {
		return text
	}
	if strings.HasPrefix(text, "no such overload") {
		return "no such overload; an operand has the wrong type, so convert it with int(), double() or string()"
	}
	for _, kind := range []string{
		notJSON, notDecoded, "no such key", "index out of bounds", "index out of range", "invalid RFC 3339 timestamp", "type conversion error",
		"division by zero", "modulus by zero", "integer overflow", "unsigned integer overflow", "timestamp overflow", "invalid UTF-8",
		"invalid substring range", "illegal base64 data", "error parsing regexp", "unknown time zone", "optional.none() dereference",
		"operation cancelled: actual cost limit exceeded",
	} {
		if strings.HasPrefix(text, kind) {
			return kind
		}
	}
	return "an operation does not accept its value"
}

// Bool evaluates a condition. If e is nil, it returns true.
func (e *Expr) Bool(in *Input) (bool, error) {
	if e == nil {
		return true, nil
	}
	v, err := e.eval(in)
	if b, ok := v.(types.Bool); ok || err != nil {
		return bool(b), err
	}
	return false, fmt.Errorf("the result has type %s; want a boolean", v.Type().TypeName())
}

// Text evaluates an expression whose result is a string, an integer or a number from the payload,
// which keeps its digits. It returns "" if the result is null, and fallback if e is nil.
func (e *Expr) Text(in *Input, fallback string) (string, error) {
	if e == nil {
		return fallback, nil
	}
	v, err := e.eval(in)
	if err != nil {
		return "", err
	}
	if s, ok := v.(sentScalar); ok && strings.ContainsRune(fmt.Sprint(s.Val), utf8.RuneError) {
		return string(s.text[1 : len(s.text)-1]), nil // decoding may have made distinct strings equal
	}
	switch v := spell(v).(type) {
	case types.String:
		return string(v), nil
	case types.Int:
		return strconv.FormatInt(int64(v), 10), nil
	case types.Uint:
		return strconv.FormatUint(uint64(v), 10), nil
	case types.Null:
		return "", nil
	}
	// Reject other types, including computed floating-point numbers. The result may be used as a key,
	// and rounding could make two distinct keys equal.
	return "", fmt.Errorf("the result has type %s; want a string or an integer", v.Type().TypeName())
}

// Payload evaluates a transform. A result of type bytes is returned unchanged. Any other result is
// encoded as JSON. Values from the payload keep their text, and new objects have sorted keys.
func (e *Expr) Payload(in *Input) (data []byte, isJSON bool, _ error) {
	v, err := e.eval(in)
	if err != nil {
		return nil, false, err
	}
	if raw, ok := v.(types.Bytes); ok {
		return raw, false, nil
	}
	data, err = encodeJSON(v)
	return data, true, err
}

// Template is text with expressions between "{{" and "}}". It is safe for concurrent use.
type Template struct {
	source   string
	literals []string // the text before each expression, followed by the text after the last
	exprs    []*Expr
}

// Template compiles a template.
func (e Env) Template(text string) (*Template, error) {
	t := Template{source: text}
	for {
		literal, rest, found := strings.Cut(text, "{{")
		t.literals = append(t.literals, literal)
		if !found {
			return &t, nil
		}
		source, rest, closed := strings.Cut(rest, "}}")
		if source = strings.TrimSpace(source); !closed || source == "" {
			return nil, errors.New(`"{{" must be followed by an expression and "}}"`)
		}
		x, err := e.Compile(source, Text)
		if err != nil {
			return nil, err
		}
		t.exprs = append(t.exprs, x)
		text = rest
	}
}

// String returns the source of the template. Errors show it in place of the rendered text, which
// may come from the payload.
func (t *Template) String() string { return t.source }

// Prefix returns the text before the first expression, and whether that is the whole template.
func (t *Template) Prefix() (text string, constant bool) { return t.literals[0], len(t.exprs) == 0 }

// Key returns the rendered text, or "" if the template has no expression or cannot be evaluated.
func (t *Template) Key(in *Input) string {
	if len(t.exprs) == 0 {
		return ""
	}
	text, _ := t.Render(in, nil)
	return text
}

// Render evaluates the template. If escape is not nil, Render passes the result of each expression
// through escape before inserting it, and fails if escape returns an error.
func (t *Template) Render(in *Input, escape func(string) (string, error)) (string, error) {
	if len(t.exprs) == 0 {
		return t.literals[0], nil
	}
	var out strings.Builder
	for i, x := range t.exprs {
		value, err := x.Text(in, "")
		if err == nil && escape != nil {
			value, err = escape(value)
		}
		if err != nil {
			return "", err
		}
		out.WriteString(t.literals[i])
		out.WriteString(value)
	}
	return out.String() + t.literals[len(t.exprs)], nil
}
