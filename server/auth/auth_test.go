package auth

import (
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test compares every short pattern and name with the equivalent regular expression.
func TestPatterns(t *testing.T) {
	words := []string{""}
	for i := 0; len(words[i]) < 5; i++ {
		words = append(words, words[i]+"a", words[i]+"/", words[i]+"*")
	}
	for _, pattern := range words {
		want := regexp.MustCompile("^" + strings.ReplaceAll(pattern, "*", ".*") + "$")
		for _, name := range words {
			if got := (Grant{Pattern: pattern}).Matches(name); got != want.MatchString(name) {
				t.Fatalf("pattern %q, name %q: got %t", pattern, name, got)
			}
		}
	}
}

func TestParseGrant(t *testing.T) {
	var g Grant
	require.NoError(t, g.UnmarshalText([]byte("worker:a:b*")))
	require.Equal(t, Grant{Worker, "a:b*"}, g)
	require.Equal(t, "worker:a:b*", g.String())
	for text, want := range map[string]string{"": "unknown role", "root:*": "unknown role", "admin": "admin:*", "admin:": "no queue pattern"} {
		_, err := ParseGrant(text)
		require.ErrorContains(t, err, want)
	}
}

func TestValidateLimits(t *testing.T) {
	require.NoError(t, Limits{Rate: 0.5, Waiters: Unlimited}.Validate())
	for _, l := range []Limits{{Rate: -0.5}, {Rate: math.NaN()}, {Rate: math.Inf(1)}, {Waiters: -2}, {Streams: -2}} {
		require.Error(t, l.Validate(), "%+v", l)
	}
}

func TestAuth_RolesIncludeOtherRoles(t *testing.T) {
	all := []Role{Producer, Worker, Observer, Operator, Admin}
	for role, want := range map[Role][]Role{
		Producer: {Producer}, Worker: {Worker}, Observer: {Observer}, Operator: {Observer, Operator}, Admin: all,
	} {
		g, err := ParseGrant(string(role) + ":q")
		require.NoError(t, err)
		p := Principal{Grants: []Grant{g}}
		for _, other := range all {
			require.Equal(t, slices.Contains(want, other), p.Allows(other, "q"), "%s as %s", role, other)
			require.False(t, p.Allows(other, "another"))
		}
	}
}
