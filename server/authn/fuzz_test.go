package authn_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

// FuzzBearerToken replaces part of a valid token and of a valid JWT with arbitrary text. The result
// must be rejected without being quoted, unless it is another encoding of the same credential.
func FuzzBearerToken(f *testing.F) {
	f.Add(uint16(0), uint16(0), "")
	f.Add(uint16(40), uint16(1), ".")
	f.Add(uint16(0), uint16(20), "eyJhbGciOiJub25lIn0") // {"alg":"none"}
	f.Add(uint16(0), uint16(999), "e30.e30.")
	f.Fuzz(func(t *testing.T, offset, length uint16, text string) {
		synctest.Test(t, func(t *testing.T) {
			files := newFiles(t)
			static, signed := files.token("ops", time.Time{}), files.addIssuer().sign(nil)
			r := files.run()
			for _, valid := range []string{static, signed} {
				r.accepts(valid)
				start := min(int(offset), len(valid))
				token := valid[:start] + text + valid[min(start+int(length), len(valid)):]
				switch _, err := r.Authenticate(t.Context(), token, nil); {
				case err != nil:
					require.ErrorAs(t, err, new(*authn.Error))
					require.NotContains(t, err.Error(), valid[len(valid)-20:])
				case valid == static:
					require.Equal(t, valid, token)
				default:
					require.Equal(t, decodeSegments(valid), decodeSegments(token))
				}
			}
		})
	})
}

func decodeSegments(token string) (segments [][]byte) {
	for text := range strings.SplitSeq(token, ".") {
		segment, _ := base64.RawURLEncoding.DecodeString(text)
		segments = append(segments, segment)
	}
	return segments
}

// FuzzJWTClaims sets one claim of a correctly signed JWT to an arbitrary JSON value. An accepted
// JWT must expire, and must name this server and its issuer.
func FuzzJWTClaims(f *testing.F) {
	for name, value := range map[string]string{"exp": "1e300", "aud": `["x"]`, "iss": `""`, "sub": "null", "groups": `["sre",1]`, "nbf": `"1"`} {
		f.Add(name, value)
	}
	f.Fuzz(func(t *testing.T, name, text string) {
		var value any
		if json.Unmarshal([]byte(text), &value) != nil {
			return
		}
		synctest.Test(t, func(t *testing.T) {
			files := newFiles(t)
			token := files.addIssuer().sign(claims{name: value})
			p, err := files.run().Authenticate(t.Context(), token, nil)
			if err != nil {
				require.ErrorAs(t, err, new(*authn.Error))
				return
			}
			require.True(t, p.Expires.After(time.Now()), p.Expires)
			require.Contains(t, fmt.Sprint(value), map[string]string{"aud": "queuebox", "iss": issuerURL, "sub": "alice"}[name])
		})
	})
}

// FuzzAuthFile checks that adding a token to a valid file leaves it valid and keeps its other tokens.
func FuzzAuthFile(f *testing.F) {
	f.Add(principals)
	f.Add(twoIssuers)
	f.Add("principals: {}")
	f.Add("principals:\n  a: &x {grants: ['worker:*']}\n  b: *x\n  c:\n")
	f.Add("principals:\n  a:\n    tokens: [{expires: 2030-01-01T00:00:00Z, sha256: " + strings.Repeat("ab", 32) + "}]\n")
	f.Fuzz(func(t *testing.T, text string) {
		if authn.Check([]byte(text)) != nil {
			return
		}
		files := newFiles(t)
		files.write(files.AuthFile, text)
		before, err := authn.ListTokens(files.AuthFile)
		require.NoError(t, err)
		if _, err := authn.CreateToken(files.AuthFile, "added", auth.Unrestricted("added").Grants, time.Time{}); err != nil {
			require.Equal(t, text, files.authText())
			return
		}
		after, err := authn.ListTokens(files.AuthFile)
		require.NoError(t, err)
		require.Len(t, after, len(before)+1)
		require.Subset(t, after, before)
	})
}
