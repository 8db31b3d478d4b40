package mssql_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// Each engine has its own copy of the SQL interface, and the conformance suite can check SQL
// Server's only on a real server. The tests in this file compare the text of the copies.

// validator says where an engine's routines check their arguments.
type validator struct {
	// names matches the arguments that a helper checks as names, and maps those that a helper checks
	// as maps, with their limit in bytes.
	names, maps string
	// format matches the check of a message id or claim token, which replace ARGUMENT and PREFIX. It
	// captures the allowed characters and their number, of which the prefix accounts for prefixLen.
	format    string
	prefixLen int
	// differs matches the problems that do not apply to this engine, or only to this one.
	differs string
}

// optionProblems matches the problems of the engines that take optional arguments as a JSON object.
const optionProblems = `^options_|^_not_(text|integer|boolean)$`

var validators = map[string]validator{
	"sqlite": {
		format:    `= (?P<n>\d+) AND new.ARGUMENT GLOB 'PREFIX\*' AND new.ARGUMENT NOT GLOB '\*\[\^(?P<class>\S+)\]\*'`,
		prefixLen: 1,
		differs:   `^action_is_unknown$`, // it has no settle routine
	},
	"postgres": {
		names:  `"(\w+)": "string"`,
		maps:   `map_bytes\('(\w+)', \w+, (\d+)\)`,
		format: `ARGUMENT COLLATE "C" ~ '\^PREFIX\[(?P<class>\S+)\]\{(?P<n>\d+)\}\$'`,
		// Its types exclude NUL and invalid JSON.
		differs: `_nul$|_not_json$|^payload_has_wrong_type$|` + optionProblems,
	},
	"mysql": {
		names:  `check_name\(('\w+')|IN \(([^)]+)\) THEN\n.*\n.*\n.*\n\s+CALL queuebox_check_name`,
		maps:   `'(\w+)' THEN\s+CALL queuebox_check_map\(v_name, v_value, (\d+)\)`,
		format: `p_ARGUMENT REGEXP '\^PREFIX\[(?P<class>\S+)\]\{(?P<n>\d+)\}\$'`,
		// A T-SQL batch checks @@TRANCOUNT itself, so only MySQL's procedures check for a transaction.
		// Only MySQL has a procedure that takes follow-ups.
		differs: `^no_transaction$|^follow_ups_malformed$|` + optionProblems,
	},
	"mssql": {
		names:   `encode_name N('\w+')`,
		maps:    `check_map N'(\w+)', @\w+, (\d+)`,
		format:  `PATINDEX\(N'%\[\^(?P<class>\S+)\]%', CAST\(SUBSTRING\(@ARGUMENT, 2, (?P<n>\d+)\) AS nvarchar\(44\)\) COLLATE \w+_BIN2\) > 0`,
		differs: `^json_not_valid$|^payload_and_json$`, // only it has the argument @json
	},
}

// routines returns an engine's migrations without their comments.
func routines(t *testing.T, engine string) string {
	t.Helper()
	files, err := filepath.Glob("../" + engine + "/migrations/*.sql")
	require.NoError(t, err)
	var text []byte
	for _, name := range files {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		text = append(text, raw...)
	}
	return regexp.MustCompile(`(?m)^\s*--.*\n`).ReplaceAllString(sqlfile.Expand(string(text)), "")
}

var (
	problemText = regexp.MustCompile(`'(?:queuebox: )?([a-z]*_[a-z_]+): `)
	branch      = regexp.MustCompile(`\b(WHEN|IF|ELSEIF|ELSE)\b`)
	// limitText matches the numbers from 60 up. Smaller ones are character codes and factors.
	limitText = regexp.MustCompile(`\b([6-9]\d|[1-9]\d{2,})\b`)
	asMillis  = strings.NewReplacer("'1970-01-01 00:00:00+00'", "0", "'2200-01-01 00:00:00+00'", "7258118400000")
)

// rules returns the problems that the routines in text raise, each with the limits in its condition.
func (v validator) rules(text string) map[string][]string {
	found := map[string][]string{}
	add := func(problem string, limits ...string) {
		found[problem] = slices.Compact(slices.Sorted(slices.Values(append(found[problem], limits...))))
	}
	for _, at := range problemText.FindAllStringSubmatchIndex(text, -1) {
		problem, before := text[at[2]:at[3]], text[max(0, at[0]-500):at[0]]
		var limits []string
		if starts := branch.FindAllStringIndex(before, -1); len(starts) > 0 {
			condition, _, _ := strings.Cut(before[starts[len(starts)-1][0]:], "THEN")
			limits = limitText.FindAllString(asMillis.Replace(condition), -1)
		}
		switch problem {
		case "claim_lost":
		case "_malformed":
			add("message_id" + problem)
			add("claim_token" + problem)
		case "_too_long", "_contains_nul":
			for _, m := range regexp.MustCompile(v.names).FindAllStringSubmatch(text, -1) {
				for _, name := range regexp.MustCompile(`\w+`).FindAllString(strings.Join(m[1:], " "), -1) {
					add(name+problem, limits...)
				}
			}
		case "_not_json", "_not_string_map", "_too_many", "_contain_nul", "_too_large":
			for _, m := range regexp.MustCompile(v.maps).FindAllStringSubmatch(text, -1) {
				if add(m[1]+problem, limits...); problem == "_too_large" {
					add(m[1]+problem, m[2])
				}
			}
		default:
			if _, seen := found[problem]; seen {
				problem += " in a second routine"
			}
			add(problem, limits...)
		}
	}
	return found
}

// differences returns the rules that SQL Server and another engine do not share.
func differences(tsql, engine, text string) (found []string) {
	ours, theirs := validators["mssql"].rules(tsql), validators[engine].rules(text)
	expected := regexp.MustCompile(validators["mssql"].differs + "|" + validators[engine].differs)
	for _, pair := range [][2]map[string][]string{{ours, theirs}, {theirs, ours}} {
		for problem, limits := range pair[0] {
			if other, ok := pair[1][problem]; !expected.MatchString(problem) && (!ok || !slices.Equal(limits, other)) {
				found = append(found, problem)
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(found)))
}

// Rules: E12
func TestValidation_EnginesRejectTheSameArguments(t *testing.T) {
	tsql := routines(t, "mssql")
	require.Equal(t, []string{"255"}, validators["mssql"].rules(tsql)["group_key_too_long"])
	for _, engine := range []string{"sqlite", "postgres", "mysql"} {
		text := routines(t, engine)
		assert.Empty(t, differences(tsql, engine, text), "rules that differ between mssql and %s", engine)

		// The comparison notices a new rule, a changed limit and an unchecked argument.
		added := text + "WHEN 1 THEN 'queue_is_odd: rename it'"
		assert.Equal(t, []string{"queue_is_odd"}, differences(tsql, engine, added), engine)
		assert.Equal(t, []string{"metadata_too_large"}, differences(strings.Replace(tsql, "@metadata, 4096", "@metadata, 8192", 1), engine, text), engine)
		assert.Contains(t, differences(strings.Replace(tsql, "encode_name N'group_key'", "", 1), engine, text), "group_key_too_long", engine)
	}
}

// Every character of an id and a token must be in the alphabet, including those of the checksum,
// which the routines do not decode.
//
// Rules: E12
func TestValidation_EnginesCheckEveryCharacterOfAClaim(t *testing.T) {
	for engine, v := range validators {
		text := routines(t, engine)
		for _, c := range []struct {
			argument, prefix string
			length           int
		}{{"message_id", "m", wireid.MessageLen}, {"claim_token", "t", wireid.TokenLen}} {
			format := regexp.MustCompile(strings.NewReplacer("ARGUMENT", c.argument, "PREFIX", c.prefix).Replace(v.format))
			checks := format.FindAllStringSubmatch(text, -1)
			assert.NotEmpty(t, checks, "%s does not check %s", engine, c.argument)
			for _, m := range checks {
				assert.Equal(t, "0-9a-hjkmnp-tv-z", m[format.SubexpIndex("class")], "%s: %s", engine, c.argument)
				assert.Equal(t, strconv.Itoa(c.length-1+v.prefixLen), m[format.SubexpIndex("n")], "%s: %s", engine, c.argument)
			}
		}
	}
}

// A text comparison would accept "COMPLETE " as an action, which the other engines reject.
//
// Rules: E12
func TestValidation_ActionIsComparedAsBytes(t *testing.T) {
	tr := readSchema(t).procedures["settle"]
	cases := all[*ast.SimpleCaseExpression](tr.statements)
	require.Len(t, cases, 1)
	require.Equal(t, "CAST(@action AS varbinary(max))", tr.source(cases[0].InputExpression))
}
