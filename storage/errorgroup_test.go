package storage

import "testing"

func TestErrorgroup_ErrorPatternOmitsValues(t *testing.T) {
	for line, want := range map[string]string{
		"order 17: HTTP 503":                        "order …: HTTP 503",
		"bounced: josé.o'neil+shop@exämple.com: no": "bounced: …: no",
		"to <ada@example.com>":                      "to <…>",
		`no user "Ada \"the\" King" here`:           "no user … here",
		`no user "Ada Love`:                         "no user …",
		"can't find 'Ada O'Neil' or `Bob` or “Cy”":  "can't find … or … or …",
		"GET https://example.com/users/ada: gone":   "GET …: gone",
		"user=ada, code = Unavailable":              "user…, code = Unavailable",
		"Key (name)=(Ada King) already exists":      "Key (name)… already exists",
		"no account müller٣":                        "no account …",
	} {
		if got := ErrorPattern(line); got != want {
			t.Errorf("ErrorPattern(%q) = %q, want %q", line, got, want)
		}
	}
}
