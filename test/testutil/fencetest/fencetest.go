// Package fencetest checks that the conformance suite notices a broken fence. It weakens one token
// or lease condition at a time and requires a test to fail. Each such mutant runs in a new process,
// so that its failure does not fail the calling test.
package fencetest

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// EnvMutant names the variable that tells a test process which mutant to apply.
const EnvMutant = "QUEUEBOX_TEST_MUTANT"

// staleWrite is the message with which storagetest.RunFences reports that a write took effect.
const staleWrite = "an invalid claim changed the database"

// Rewrite returns the text to use for the named statement.
type Rewrite func(name, sql string) string

// Guard describes a check that makes some conditions redundant, because it has already rejected the
// claim under the same row lock. Each of those conditions is mutated together with the guard, and
// an invalid claim must then change the database. Other failures would not count, because the
// missing guard could cause them alone.
type Guard struct {
	// Mutants is a regular expression for the names of the redundant conditions' mutants.
	Mutants string
	// Replacing Old with New in Statement disables the guard. If Statement is empty, no input can
	// make the conditions false, and their mutants are skipped.
	Statement, Old, New string
}

// SQLEngineGuards returns the guards of package sqlengine, which checks a claim when it locks the row
// and again when it writes. The argument is the SQL for a duration of one day.
func SQLEngineGuards(day string) []Guard {
	const settlements = "(complete_copy|settle_dead|settle_requeue)"
	token, anyToken := "AND m.token =", "AND '' <>"
	leaseEnd, longLease := "m.lease_end", "m.lease_end + "+day
	return []Guard{
		{settlements + "/token_1", "settle_lock", token, anyToken},
		{settlements + "/lease_.*", "settle_lock", leaseEnd, longLease},
		{"renew(_checkpoint)?/token_1", "lease_try_lock", token, anyToken},
		{"unclaim/token_1", "unclaim_lock", token, anyToken},
		{"unclaim_lock/token_1", "unclaim", token, anyToken},
		{"revoke_requeue/lease_.*", "revoke_read", leaseEnd, longLease},
		{Mutants: "revoke_requeue/token_1"}, // Revoke reads the token from the row that it has locked
		{Mutants: "settle_error/.*"},        // the settlement's own write follows in the same transaction
	}
}

// SQL tests the fences of a SQL backend. The run function must call storagetest.RunFences on a
// database whose statements, including stored procedures, have all been passed through rewrite.
//
// A statement is fenced if it writes or locks rows, compares a token and mentions lease_end. Its
// mutants are named as in "renew/token_1", "renew/lease_1" and "renew/lease_1_inclusive".
func SQL(t *testing.T, run func(t *testing.T, rewrite Rewrite), guards ...Guard) {
	t.Helper()
	need.FullSize(t, "tests the conformance suite")
	guardOf := func(mutant string) *Guard {
		for _, g := range guards {
			if regexp.MustCompile("^(" + g.Mutants + ")$").MatchString(mutant) {
				return &g
			}
		}
		return nil
	}
	if mutant := os.Getenv(EnvMutant); mutant != "" {
		run(t, func(name, sql string) string {
			if mutated, ok := mutants(name, sql)[mutant]; ok {
				sql = mutated
			}
			if g := guardOf(mutant); g != nil && g.Statement == name {
				require.Contains(t, sql, g.Old)
				sql = strings.Replace(sql, g.Old, g.New, 1)
			}
			return sql
		})
		return
	}
	// Rewrite every condition without changing its meaning. If the tests still pass, a mutant cannot
	// fail merely because it is malformed.
	all := map[string]string{}
	passed := t.Run("control", func(t *testing.T) {
		run(t, func(name, sql string) string {
			maps.Copy(all, mutants(name, sql))
			for _, c := range slices.Backward(conditions(sql)) {
				sql = c.or(sql, "1 = 0")
			}
			return sql
		})
	})
	if !passed {
		return
	}
	require.NotEmpty(t, all)
	self := "-test.run=^" + t.Name() + "$"
	for _, mutant := range slices.Sorted(maps.Keys(all)) {
		t.Run(mutant, func(t *testing.T) {
			switch g := guardOf(mutant); {
			case g == nil:
				RequireKilled(t, mutant, os.Args[0], self, "-test.failfast")
			case g.Statement == "":
				t.Skip("the condition is always true")
			default:
				// The first failure may not be the one that counts. To save time, try only one shape.
				out := RequireKilled(t, mutant, os.Args[0], self+"//^single$")
				require.Contains(t, out, staleWrite, "no invalid claim took effect")
			}
		})
	}
}

var failedTest = regexp.MustCompile(`--- FAIL: \S+/\S+`)

// RequireKilled runs a test binary with the given mutant, requires one of its subtests to fail and
// returns its output. A failure during setup, a crash or a timeout does not count.
func RequireKilled(t *testing.T, mutant, binary string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), binary, append(args, "-test.timeout=10m")...)
	cmd.Env = append(os.Environ(), EnvMutant+"="+mutant)
	out, _ := cmd.CombinedOutput() // the output decides
	failed := failedTest.Find(out)
	require.NotNil(t, failed, "no test noticed the mutant:\n%s", out)
	t.Logf("%s", failed)
	return string(out)
}

var (
	writeOrLock = regexp.MustCompile(`\b(INSERT|UPDATE|DELETE)\b`)
	// comparison matches a condition up to its right operand. The keyword excludes assignments.
	comparison = regexp.MustCompile(`\b(?:AND|IF|ON|THEN|WHEN|WHERE)[\s(]+((?:hex\()?[\w.]*token\)? =|[\w.]*lease_end >) `)
)

// condition is the position of a comparison in a statement.
type condition struct {
	lease             bool
	start, right, end int
}

func (c condition) or(sql, alternative string) string {
	return sql[:c.start] + "(" + sql[c.start:c.end] + " OR " + alternative + ")" + sql[c.end:]
}

// conditions returns the token and lease conditions of sql, or nil if it is not fenced.
func conditions(sql string) (found []condition) {
	for _, m := range comparison.FindAllStringSubmatchIndex(sql, -1) {
		c := condition{lease: sql[m[3]-1] == '>', start: m[2], right: m[1], end: m[1]}
		// The operand ends at white space or a closing parenthesis outside its own parentheses.
		for depth := 0; c.end < len(sql) && (depth > 0 || !strings.ContainsRune(" \n;,)", rune(sql[c.end]))); c.end++ {
			switch sql[c.end] {
			case '(':
				depth++
			case ')':
				depth--
			}
		}
		found = append(found, c)
	}
	if !writeOrLock.MatchString(sql) || !strings.Contains(sql, "lease_end") || !slices.ContainsFunc(found, func(c condition) bool { return !c.lease }) {
		return nil
	}
	return found
}

// mutants returns the mutants of a statement by name. A condition is disabled rather than deleted,
// so that the statement keeps its parameters.
func mutants(name, sql string) map[string]string {
	all := map[string]string{}
	var tokens, leases int
	for _, c := range conditions(sql) {
		if !c.lease {
			tokens++
			all[fmt.Sprint(name, "/token_", tokens)] = c.or(sql, "1 = 1")
			continue
		}
		leases++
		all[fmt.Sprint(name, "/lease_", leases)] = c.or(sql, "1 = 1")
		all[fmt.Sprint(name, "/lease_", leases, "_inclusive")] = sql[:c.right-1] + "=" + sql[c.right-1:]
	}
	return all
}
