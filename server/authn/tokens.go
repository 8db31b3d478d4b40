package authn

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/server/auth"
)

// TokenPrefix starts every token that [CreateToken] generates, so that secret scanners can
// recognize the token. The prefix is followed by 64 hexadecimal digits.
const TokenPrefix = "qbx_"

const idLength = 12

// Token describes a token in the auth file. It does not include the secret.
type Token struct {
	// ID is the first 12 hexadecimal digits of the token's SHA-256 hash.
	ID        string       `json:"id"`
	Principal string       `json:"principal"`
	Grants    []auth.Grant `json:"grants"`
	// Expires is zero if the token never expires.
	Expires time.Time `json:"expires,omitzero"`
}

// TokenID returns the [Token.ID] of a secret.
func TokenID(secret string) string { return hashOf(secret)[:idLength] }

func hashOf(secret string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(secret))) }

func (t tokenEntry) id() string { return strings.ToLower(t.SHA256[:idLength]) }

// CreateToken adds a token to a principal in the auth file and returns the secret. It creates the
// file and the principal if necessary. A new principal needs grants. For an existing principal,
// grants must be empty or equal to its current grants. If expires is zero, the token never expires.
//
// A principal's name has up to 128 letters, digits and the characters _.@/- and starts with a
// letter or digit.
//
// Concurrent updates are safe. After an error, the file is unchanged.
func CreateToken(path, principal string, grants []auth.Grant, expires time.Time) (string, error) {
	var random [32]byte
	_, _ = rand.Read(random[:]) // never fails
	secret := TokenPrefix + hex.EncodeToString(random[:])
	err := editPrincipals(path, func(f authFile, principals *yaml.Node) (int, error) {
		entry, exists := f.Principals[principal]
		node := child(principals, principal, yaml.MappingNode)
		switch {
		case !exists && len(grants) == 0:
			return 0, fmt.Errorf("new principal %q needs a grant, such as --grant 'worker:mail.*'", principal)
		case !exists:
			if err := node.Encode(principalEntry{Grants: grants}); err != nil {
				return 0, err
			}
		case len(grants) > 0 && !slices.Equal(sortedGrants(grants), sortedGrants(entry.Grants)):
			return 0, fmt.Errorf("principal %q already has the grants %v; omit --grant, choose another name or edit the file", principal, entry.Grants)
		}
		tokens := child(node, "tokens", yaml.SequenceNode)
		token := &yaml.Node{}
		tokens.Content = append(tokens.Content, token)
		return 1, token.Encode(tokenEntry{Expires: expires.UTC(), SHA256: hashOf(secret)})
	})
	if err != nil {
		return "", err
	}
	return secret, nil
}

// RevokeTokens removes the tokens that match target from the auth file and returns them. The target
// is a token's id, a token's secret or a principal's name. A name matches all of that principal's
// tokens. It is an error if no token matches.
func RevokeTokens(path, target string) ([]Token, error) {
	if _, err := os.Stat(path); err != nil {
		return nil, fmt.Errorf("auth file: %w", err)
	}
	var revoked []Token
	err := editPrincipals(path, func(f authFile, principals *yaml.Node) (int, error) {
		if _, isName := f.Principals[target]; !isName && strings.HasPrefix(target, TokenPrefix) {
			target = TokenID(target)
		}
		revoked = slices.DeleteFunc(f.tokens(), func(t Token) bool { return t.ID != target && t.Principal != target })
		if len(revoked) == 0 {
			return 0, fmt.Errorf("no token has the id or principal %q; 'token list' shows the tokens", target)
		}
		for _, t := range revoked {
			tokens := child(child(principals, t.Principal, yaml.MappingNode), "tokens", yaml.SequenceNode)
			tokens.Content = slices.DeleteFunc(tokens.Content, func(node *yaml.Node) bool {
				var entry tokenEntry
				return node.Decode(&entry) == nil && entry.SHA256 != "" && entry.id() == t.ID
			})
		}
		return -len(revoked), nil
	})
	if err != nil {
		return nil, err
	}
	return revoked, nil
}

// ListTokens returns the tokens in the auth file, sorted by principal. Each principal's tokens keep
// their order in the file. It returns an error if the file is unreadable or invalid.
func ListTokens(path string) ([]Token, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("auth file: %w", err)
	}
	f, _, err := parse(data)
	if err != nil {
		return nil, fmt.Errorf("auth file %s: %w", path, err)
	}
	return f.tokens(), nil
}

func (f authFile) tokens() []Token {
	var tokens []Token
	for _, name := range slices.Sorted(maps.Keys(f.Principals)) {
		for _, t := range f.Principals[name].Tokens {
			tokens = append(tokens, Token{t.id(), name, f.Principals[name].Grants, t.Expires})
		}
	}
	return tokens
}

// editPrincipals calls edit to modify the auth file's YAML syntax tree. Editing the tree preserves
// comments. edit returns the number of tokens that it added, or a negative number for removals. The
// file is replaced only if the result is valid and has the expected number of tokens.
func editPrincipals(path string, edit func(f authFile, principals *yaml.Node) (added int, err error)) error {
	err := replaceFile(path, func(data []byte) ([]byte, error) {
		var document yaml.Node
		if yaml.Unmarshal(data, &document) == nil && document.IsZero() { // empty, or only comments
			data = append(data, "\nprincipals: {}\n"...)
		}
		before, _, err := parse(data)
		if err != nil {
			return nil, err
		}

		if err := yaml.Unmarshal(data, &document); err != nil {
			return nil, err
		}
		added, err := edit(before, child(document.Content[0], "principals", yaml.MappingNode))
		if err != nil {
			return nil, err
		}

		placeLineComments(&document)
		var out bytes.Buffer
		encoder := yaml.NewEncoder(&out)
		encoder.SetIndent(2)
		if err := errors.Join(encoder.Encode(&document), encoder.Close()); err != nil {
			return nil, err
		}

		after, _, err := parse(out.Bytes())
		if err == nil && len(after.tokens()) != len(before.tokens())+added {
			err = errors.New("the principal is defined through a YAML alias; replace the alias with its value")
		}
		return out.Bytes(), err
	})
	if err != nil {
		return fmt.Errorf("auth file %s: %w", path, err)
	}
	return nil
}

// child returns the value of a key in a YAML mapping. If the value is missing or empty, child first
// sets it to an empty block-style node of the given kind.
func child(mapping *yaml.Node, key string, kind yaml.Kind) *yaml.Node {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if pair[0].Value == key {
			value := pair[1]
			if len(value.Content) == 0 && value.Kind != yaml.AliasNode {
				value.Kind = kind
				value.Style = 0
				value.Tag = ""
				value.Value = ""
			}
			return value
		}
	}
	value := &yaml.Node{Kind: kind}
	mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: key}, value)
	return value
}

// placeLineComments moves end-of-line comments to where the YAML encoder can write them. It handles
// each key whose value is a block-style list or mapping. The comment goes on the value if the value
// is empty, and otherwise on the key.
func placeLineComments(node *yaml.Node) {
	for i, value := range node.Content {
		placeLineComments(value)
		if node.Kind != yaml.MappingNode || i%2 == 0 || value.Kind == yaml.ScalarNode || value.Style != 0 {
			continue
		}
		from, to := value, node.Content[i-1]
		if len(value.Content) == 0 {
			from, to = to, from
		}
		to.LineComment += from.LineComment
		from.LineComment = ""
	}
}
