package expr

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExpr_Payload(t *testing.T) {
	const numbers = `[12345678,9007199254740993,-9223372036854775808,18446744073709551615,1.5,null,{"a":"<é>","b":true}]`
	list := "[" + strings.Repeat("1,", 999) + "1]"
	env := NewEnv(true)
	for _, tt := range []struct{ source, payload, want, wantErr string }{
		{source: `body`, payload: numbers, want: numbers},
		{source: `{"z": body[1] + 1, "a": body[0] > 1.5}`, payload: numbers, want: `{"a":true,"z":9007199254740994}`},
		{source: `[topic, key, attributes, headers]`, want: `["t","k",{"a":"b"},{}]`},
		{source: `raw + b"!"`, payload: "\xff", want: "\xff!"},
		{source: `{"data": raw, ?"absent": attributes.?x}`, payload: "\xff", want: `{"data":"/w=="}`},
		{source: `timestamp("2026-01-02T03:04:05Z")`, want: `"2026-01-02T03:04:05Z"`},
		{source: `body`, payload: "{} {}", wantErr: "not valid JSON"},
		{source: `has(body.a)`, payload: "text", wantErr: "not valid JSON"},
		{source: `body.?a.orValue(1)`, payload: "", wantErr: "not valid JSON"},
		{source: `body * 1.0`, payload: "1e999", wantErr: "unsupported value"},
		{source: `body * 1.2`, payload: "5", wantErr: "convert it with int(), double()"},
		{source: `double(body) * 1.5`, payload: "5", want: "7.5"},
		{source: `{1: 2}`, wantErr: "JSON keys must be strings"},
		{source: `[duration("1s")]`, wantErr: "cannot be encoded"},
		{source: `{"text": json.encode(body)}`, payload: `{"z": 10.00, "a": "<"}`, want: `{"text":"{\"z\":10.00,\"a\":\"<\"}"}`},
		{source: `json.parse(body).value()`, payload: `"[9007199254740993, 10.00]"`, want: `[9007199254740993,10.00]`},
		{source: `[json.parse("{").hasValue(), json.parse("7", int).value() + 1]`, want: `[false,8]`},
		{source: `body.map(a, body.map(b, json.encode(body)).size())`, payload: list, wantErr: "cost limit"},
		{source: `body[0].map(a, json.parse(body[1]).hasValue())`, payload: `[` + list + `,"` + strings.Repeat("x", 100_000) + `"]`, wantErr: "cost limit"},
		{source: `json.encode(body[0].map(a, body[1]))`, payload: `[` + list + `,"` + strings.Repeat("x", 100_000) + `"]`, wantErr: "does not accept"},
		{source: `body.map(a, body.map(b, a + b))`, payload: list, wantErr: "cost limit"},
		{source: `body[0].map(a, body[1])`, payload: `[` + list + `,"` + strings.Repeat("x", 100_000) + `"]`, wantErr: "larger than 64 MiB"},
	} {
		x, err := env.Compile(tt.source, Any)
		require.NoError(t, err, tt.source)
		data, isJSON, err := x.Payload(&Input{Raw: []byte(tt.payload), Topic: "t", Key: "k", Attributes: map[string]string{"a": "b"}})
		if tt.wantErr != "" {
			require.ErrorContains(t, err, tt.wantErr, tt.source)
			continue
		}
		require.NoError(t, err, tt.source)
		require.Equal(t, tt.want, string(data), tt.source)
		require.Equal(t, !strings.HasPrefix(tt.source, "raw"), isJSON, tt.source)
	}
}

func TestExpr_Template(t *testing.T) {
	template, err := NewEnv(false).Template("a/{{ body }}/{{topic}}.")
	require.NoError(t, err)
	prefix, constant := template.Prefix()
	require.Equal(t, "a/", prefix)
	require.False(t, constant)
	escape := func(s string) (string, error) {
		if s == ".." {
			return "", errors.New("refused")
		}
		return strings.ToUpper(s), nil
	}
	// An empty result means an error.
	for payload, want := range map[string]string{
		`12345678`: "a/12345678/T.", `18446744073709551615`: "a/18446744073709551615/T.", `"x"`: "a/X/T.", `null`: "a//T.",
		`1.50`: "a/1.50/T.", `18446744073709551617`: "a/18446744073709551617/T.", `-0`: "a/-0/T.", `"\ud800"`: `a/\UD800/T.`, `true`: "", `[]`: "", `".."`: "",
	} {
		got, err := template.Render(&Input{Raw: []byte(payload), Topic: "t"}, escape)
		require.Equal(t, want, got, payload)
		require.Equal(t, want == "", err != nil, payload)
	}
	for _, invalid := range []string{"{{", "{{ }}", "{{ true }}", "{{ headers.a }}"} {
		_, err := NewEnv(false).Template(invalid)
		require.Error(t, err, invalid)
	}
}

func TestExpr_ConditionMustBeBoolean(t *testing.T) {
	x, err := NewEnv(false).Compile("body", Condition)
	require.NoError(t, err)
	_, err = x.Bool(&Input{Raw: []byte(`"true"`)})
	require.ErrorContains(t, err, "has type string; want a boolean")
}

func TestExpr_UnquotedTextHasAHint(t *testing.T) {
	_, err := NewEnv(false).Compile("order.paid", Text)
	require.ErrorContains(t, err, `write constant text as '"TEXT"'`)
}

// Rules: A12
func TestExpr_EvaluationErrorsQuoteNoValue(t *testing.T) {
	for source, want := range map[string]string{
		`timestamp(body.v)`:                        "invalid RFC 3339 timestamp (line 1, column 10)",
		`body.total`:                               "no such key: total",
		`body[body.v]`:                             "no such key",
		`attributes[topic]`:                        "no such key",
		`int(body.v)`:                              "type conversion error",
		`duration(body.v)`:                         "",
		`[1][body.n]`:                              "index out of",
		`"a".substring(body.n)`:                    "index out of",
		`"a".matches("(" + body.v)`:                "error parsing regexp",
		`timestamp(0).getHours(body.v)`:            "unknown time zone",
		`timestamp(0).getHours(body.v + ":" + "")`: "does not accept its value",
		`("%" + body.v).format([body.v])`:          "",
		`[body.v, body].join()`:                    "",
		`{?"a": body.v}`:                           "",
	} {
		x, err := NewEnv(false).Compile(source, Any)
		require.NoError(t, err, source)
		_, _, err = x.Payload(&Input{Raw: []byte(`{"v": "canary", "n": 424242}`), Topic: "canary"})
		require.ErrorContains(t, err, want, source)
		require.NotRegexp(t, "canary|424242", err.Error(), source)
	}
}

func TestExpr_YAMLFunctionsAreRefusedAtStartup(t *testing.T) {
	for _, source := range []string{`yaml.encode(body)`, `yaml.parse(topic)`} {
		_, err := NewEnv(false).Compile(source, Any)
		require.ErrorContains(t, err, "not available")
	}
}
