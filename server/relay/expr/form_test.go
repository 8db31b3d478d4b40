package expr

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestForm_BodyHoldsTheFieldsOfAForm(t *testing.T) {
	x, err := NewEnv(false).Compile("body", Any)
	require.NoError(t, err)
	for payload, want := range map[string]string{
		"From=%2B1555&Body=caf%C3%A9+a;b&Empty=": `{"Body":"café a;b","Empty":"","From":"+1555"}`,
		"to=b&to=a":                              `{"to":["b","a"]}`,
		"payload=%7B%22id%22%3A7%7D":             `{"id":7}`,
		"payload=7":                              `{"payload":"7"}`,
		"payload=%7B%7D&a=b":                     `{"a":"b","payload":"{}"}`,
		`{"a": "b=c"}`:                           `{"a":"b=c"}`,
		` {"a": "b=c"`:                           "",
		"a=%zz":                                  "",
		"text":                                   "",
		"":                                       "",
	} {
		got, _, err := x.Payload(&Input{Raw: []byte(payload), ContentType: "Application/X-WWW-Form-Urlencoded ; charset=utf-8"})
		require.Equal(t, want == "", err != nil, "%s: %v", payload, err)
		require.Equal(t, want, string(got), payload)
	}
	_, _, err = x.Payload(&Input{Raw: []byte("a=b"), ContentType: "text/plain"})
	require.ErrorContains(t, err, "not valid JSON or a form")
}

func TestForm_FieldIsEmptyUnlessThePathLeadsToAString(t *testing.T) {
	in := &Input{Raw: []byte(`{"a": [{"b": "c"}], "n": 1}`)}
	require.Equal(t, "c", in.Field("a", 0, "b"))
	for _, path := range [][]any{{"a"}, {"n"}, {"x", "y"}, {"a", 1}, {"a", "b"}, {0}, {"a", 0, "b", "c"}} {
		require.Empty(t, in.Field(path...), path)
	}
	require.Empty(t, (&Input{Raw: []byte("text")}).Field("a"))
}
