package storage

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"
)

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
		"no object %E6%8A%A5 or 1+1":                "no object … or …",
		"no account müller٣":                        "no account …",
		`E: (1062, 'Duplicate entry \'a"b\' here')`: "E: (…, Duplicate entry … here)",
		`E: ('23000', b"Violation of key 'PK'")`:    "E: (…, Violation of key …)",
		"The duplicate key value is (Ada).":         "The duplicate key ….",
		`no row (17, 'Ada King')`:                   "no row (…, …)",
		`invalid message: "hello Ada"`:              "invalid message: …",
	} {
		if got := ErrorPattern(line); got != want {
			t.Errorf("ErrorPattern(%q) = %q, want %q", line, got, want)
		}
	}
}

// recordedErrors returns the texts that each SDK made of real failures to insert a row. Texts with
// the same library and cause differ at most in the row's values.
func recordedErrors(tb testing.TB) (recorded []struct{ Library, Cause, Text string }) {
	tb.Helper()
	data, err := os.ReadFile("testdata/database_errors.json")
	if err != nil {
		tb.Fatal(err)
	}
	if err := json.Unmarshal(data, &recorded); err != nil || len(recorded) == 0 {
		tb.Fatalf("read %d errors: %v", len(recorded), err)
	}
	return recorded
}

func TestErrorgroup_GroupsFollowTheCauseOfRecordedErrors(t *testing.T) {
	recorded := recordedErrors(t)
	named := map[string]*regexp.Regexp{
		"duplicate": regexp.MustCompile(`(?i)duplicate|unique`),
		"column":    regexp.MustCompile(`(?i)column`),
		"outage":    regexp.MustCompile(`(?i)refused|can't reach|connection failed`),
	}
	for i, a := range recorded {
		m := Message{LastError: a.Text}
		for _, line := range []string{m.ErrorGroup().Pattern, m.ErrorLine(), ShortError(a.Text, 60)} {
			if !named[a.Cause].MatchString(line) || strings.Contains(line, "\n") {
				t.Errorf("%s: %q does not name the cause %s on one line", a.Library, line, a.Cause)
			}
		}

		for _, b := range recorded[:i] {
			other := Message{LastError: b.Text}
			if a.Library == b.Library && (m.ErrorGroup() == other.ErrorGroup()) != (a.Cause == b.Cause) {
				t.Errorf("%s: %s has the pattern %q, and %s has %q",
					a.Library, a.Cause, m.ErrorGroup().Pattern, b.Cause, other.ErrorGroup().Pattern)
			}
		}
	}
}

// BenchmarkErrorGroup measures ordinary errors, and long ones in which a short value repeats.
func BenchmarkErrorGroup(b *testing.B) {
	var recorded []string
	for _, e := range recordedErrors(b) {
		recorded = append(recorded, e.Text)
	}

	for _, c := range []struct {
		name  string
		texts []string
	}{
		{"recorded", recorded},
		{"query", []string{"Failed query: select " + strings.Repeat(`"orders"."item", `, 108) + `from "orders" where id = $1`}},
		{"escaped", []string{"no such object " + strings.Repeat("%E6%8A%A5", 220)}},
		{"sums", []string{strings.Repeat("1+", 1000)}},
	} {
		b.Run(c.name, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				m := Message{LastError: c.texts[i%len(c.texts)]}
				m.ErrorGroup()
			}
		})
	}
}

func TestErrorgroup_LengthOfAValueDoesNotMatter(t *testing.T) {
	group := func(value string) ErrorGroup {
		m := Message{LastError: "save: user '" + value + "' exists\ncaused by: Conflict: user '" + value + "' exists"}
		return m.ErrorGroup()
	}
	if short, long := group("Ada"), group(strings.Repeat("Ada ", 100)); short != long {
		t.Errorf("the patterns %q and %q differ", short.Pattern, long.Pattern)
	}
}

// Some libraries, such as Knex, put the whole query before the cause on one line.
func TestErrorgroup_CauseAfterALongQueryDecidesTheGroup(t *testing.T) {
	query := "Error: insert into users (" + strings.Repeat("name, ", 100) + "id) - "
	duplicate := Message{LastError: query + "Duplicate entry 'a' for key 'b'"}
	column := Message{LastError: query + "Unknown column 'a' in 'b'"}
	if duplicate.ErrorGroup() == column.ErrorGroup() {
		t.Errorf("both have the pattern %q", column.ErrorGroup().Pattern)
	}
}

func TestErrorgroup_ShortError(t *testing.T) {
	for text, want := range map[string]string{
		"":                                  "",
		"timeout\n  at main":                "timeout",
		"\ntimeout\n  at main":              "timeout",
		"E: no; SQL:\ninsert":               "E: no; SQL:",
		"body:\n{\n  a\n}":                  "body:",
		"start, long query, cause":          "start, long…uery, cause",
		"failed:":                           "failed:",
		"a\ncaused by: b\ncaused by: c\nd":  "a; caused by: c",
		"Traceback:\n  File\nKeyError: 7\n": "Traceback; caused by: KeyError: 7",
		"get: no row\ncaused by: E: no row": "get: no row",
		"order 7\ncaused by: KeyError: 7":   "order 7; caused by: KeyError: 7",
		"éééééééééééé\ncaused by: üüüüüüüüüüüü": "ééééééééééé…; caused by: üüüüüüüüüüü…",
	} {
		if got := ShortError(text, 11); got != want {
			t.Errorf("ShortError(%q) = %q, want %q", text, got, want)
		}
	}
}
