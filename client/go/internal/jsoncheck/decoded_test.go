package jsoncheck

import (
	"encoding/json"
	"testing"
)

type order struct {
	ID    int            `json:"id"`
	Note  string         `json:"note,omitempty"`
	Items []order        `json:"items"`
	Sizes map[string]int `json:"sizes"`
}

func TestDecodedFollowsTheSyntax(t *testing.T) {
	for text, want := range map[string]string{
		" {\n\"id\" : 1 , \"note\" : null } ":                   "",
		`{"note":"\\","x":[{"id":null},"]}\"",{}],"\u0069d":1}`: "",
		`{"note":"\",\"id\":1"}`:                                "$.id is missing; if it is optional, tag it omitempty",
		`{"ID":1,"items":[{"id":2},{"id":null}]}`:               "$.items[1].id is null, which a int cannot hold; use a pointer",
		`{"id":1,"sizes":{"a":1 ,"b\n":null}}`:                  "$.sizes.b\n is null, which a int cannot hold; use a pointer",
	} {
		var v order
		if err := json.Unmarshal([]byte(text), &v); err != nil {
			t.Fatal(err)
		}
		got := ""
		if err := Decoded([]byte(text), &v); err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// The walk must end exactly at the end of any valid text.
func FuzzWalkerConsumesOneValue(f *testing.F) {
	for _, seed := range []string{`1`, ` "a\\" `, `[[],{},-1e5 ,true]`, `{"id":1,"items":[{"id":2,"":"\""}]}`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var v order
		if json.Unmarshal(data, &v) == nil {
			_ = Decoded(data, &v) // must not panic
		}
		if !json.Valid(data) {
			return
		}
		w := walker{rest: []byte("[" + string(data) + "]!")}
		if !w.value(nil) || string(w.rest) != "!" {
			t.Errorf("%q: stopped at %q", data, w.rest)
		}
	})
}
