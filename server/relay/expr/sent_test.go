package expr

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func evaluate(t *testing.T, source string, in *Input) (string, error) {
	t.Helper()
	x, err := NewEnv(false).Compile(source, Any)
	require.NoError(t, err, source)
	data, _, err := x.Payload(in)
	return string(data), err
}

func TestSent_UntouchedValuesKeepTheirText(t *testing.T) {
	for _, value := range []string{
		`12345678901234567.89`, `10.00`, `1e400`, `1E-400`, `123456789012345678901234567890`, `-0`, `-0.0`, `null`, `true`,
		`"\u00e9\/<\u2028"`, `"\ud83d"`, "\"\xe9\"", `{"z":1.0,"a":[2.50,null],"z":3}`, `[1.10]`,
	} {
		for source, want := range map[string]string{
			`body`:                                 `{"v":V,"l":[V]}`,
			`{"b": body.v, "a": [body["v"], 1]}`:   `{"a":[V,1],"b":V}`,
			`body.l.map(x, {"x": x})`:              `[{"x":V}]`,
			`body.l.filter(x, x == body.v)`:        `[V]`,
			`[0] + body.l + body.l`:                `[0,V,V]`,
			`size(body.l) > 0 ? body.l[0] : 1`:     `V`,
			`body.?w.or(body.?v).orValue(0)`:       `V`,
			`[?body.l[?0], body.l.last().value()]`: `[V,V]`,
			`body.?v.optMap(x, [dyn(x)]).value()`:  `[V]`,
		} {
			got, err := evaluate(t, source, &Input{Raw: []byte(` {"v": ` + value + `, "l": [` + value + `]} `)})
			require.NoError(t, err, "%s of %s", source, value)
			require.Equal(t, strings.ReplaceAll(want, "V", value), got, source)
		}
	}
}

func TestSent_FunctionsComputeWithValuesFromThePayload(t *testing.T) {
	const payload = `{"d": 10.50, "i": 1, "z": 0.0, "s": "a\u0062", "l": [1.50, "x"], "t": ["a", "b"], "o": {"ab": 2.0}, "n": null, "b": true, "m": [{"k": [1]}]}`
	for _, source := range []string{
		`body.d == 10.5 && 10.5 == body.d && 11 > body.d && body.d > body.i && -body.d < 0.0`,
		`body.d + body.d == 21.0 && 2.0 * body.d == 21.0 && int(body.d) == 10 && double(body.i) == 1.0`,
		`string(body.d) == "10.50" && "n" + string(body.i) == "n1" && string(body.s) == "ab" && string(body.d + 1.0) == "11.5"`,
		`"ab" == body.s && body.s.startsWith("a") && "abc".contains(body.s) && body.s.size() == 2 && body.s.matches("^a")`,
		`1.5 in body.l && "x" in body.l && body.s in ["ab"] && "ab" in [body.s] && body.s in body.o && "x" in body.t + body.l`,
		`[1.5, "x"] == body.l && body.o == {"ab": 2.0} && {"k": [10.5]} == {"k": [body.d]} && optional.of(10.5) == body.?d`,
		`body.o[body.s] == 2.0 && body.l[body.i] == "x" && {body.s: 1}.ab == 1 && body.o[?body.s].hasValue()`,
		`body.t.join("-") == "a-b" && body.t.map(x, x).join() == "ab" && "%.1f %s".format([body.d, body.s]) == "10.5 ab"`,
		`type(body.d) == double && type(body.o) == map && type(body.l) == list && body.n == null && body.b && has(body.n) && !has(body.x)`,
		`body.m[0].k[0] == 1 && body.m.all(x, x.k == [1]) && has(body.m[0].k) && body.m[?0].?k.hasValue()`,
		`!optional.ofNonZeroValue(body.z).hasValue() && optional.ofNonZeroValue(body.l).hasValue()`,
		`body.o.all(k, body.o[k] > 1) && body.t.exists_one(x, x == "a") && base64.encode(bytes(body.s)) == "YWI="`,
	} {
		got, err := evaluate(t, source, &Input{Raw: []byte(payload)})
		require.NoError(t, err, source)
		require.Equal(t, "true", got, source)
	}
}

func TestSent_AComputedDecimalIsNotAKey(t *testing.T) {
	x, err := NewEnv(false).Compile("body + body", Text)
	require.NoError(t, err)
	_, err = x.Text(&Input{Raw: []byte("1.5")}, "")
	require.ErrorContains(t, err, "has type double")
}

func compressed[W io.WriteCloser](newWriter func(io.Writer) W, text string) string {
	var out bytes.Buffer
	w := newWriter(&out)
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return out.String()
}

func TestSent_ExpressionsReadACompressedPayload(t *testing.T) {
	zipped := compressed(gzip.NewWriter, "[7]")
	for _, tt := range []struct {
		encoding, payload string
		readable          bool
	}{
		{"gzip", zipped, true},
		{"X-GZIP", zipped, true},
		{"gzip:UTF-8", zipped, true},
		{"deflate", compressed(zlib.NewWriter, "[7]"), true},
		{"utf-8", "[7]", true},
		{"gzip", "[7]", true},
		{"br", zipped, false},
		{"gzip", zipped[:len(zipped)-1], false},
		{"gzip", compressed(gzip.NewWriter, "[7]"+strings.Repeat(" ", maxDecodedBytes)), false},
		{"gzip", compressed(gzip.NewWriter, "["+strings.Repeat("0,", 1<<20)+"0]"), false},
		{"gzip", compressed(gzip.NewWriter, "["+strings.Repeat("[[[[]]]],", 1<<18)+"0]"), false},
	} {
		in := &Input{Raw: []byte(tt.payload), Attributes: map[string]string{"content-encoding": tt.encoding}}
		for _, source := range []string{"body", "raw"} {
			if got, err := evaluate(t, source, in); tt.readable {
				require.NoError(t, err, tt.encoding)
				require.Equal(t, "[7]", got, tt.encoding)
			} else {
				require.ErrorContains(t, err, "cannot be decompressed", tt.encoding)
			}
		}
	}
}

func TestSent_ALargeDecompressedPayloadIsNotRetained(t *testing.T) {
	payload := compressed(gzip.NewWriter, "[7]"+strings.Repeat(" ", 2<<20))
	in := &Input{Raw: []byte(payload), Attributes: map[string]string{"content-encoding": "gzip"}}
	for range 2 {
		got, err := evaluate(t, "body[0]", in)
		require.NoError(t, err)
		require.Equal(t, "7", got)
		require.True(t, in.decoded == nil && in.body == nil)
	}
}
