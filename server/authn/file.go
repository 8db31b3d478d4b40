package authn

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/server/auth"
)

// authFile is the schema of the auth file.
type authFile struct {
	Issuers    map[string]issuerEntry    `yaml:"issuers"`
	Principals map[string]principalEntry `yaml:"principals"`
}

type principalEntry struct {
	Grants       []auth.Grant `yaml:"grants,flow"`
	Limits       auth.Limits  `yaml:"limits,omitempty"`
	Tokens       []tokenEntry `yaml:"tokens,omitempty"`
	Certificates []string     `yaml:"certificates,omitempty"`
	// Subjects and Groups are keyed by issuer name.
	Subjects map[string][]string `yaml:"subjects,omitempty"`
	Groups   map[string][]string `yaml:"groups,omitempty"`
}

type tokenEntry struct {
	// Expires is written before SHA256. Otherwise a file truncated between the two would hold a
	// valid token that never expires.
	Expires time.Time `yaml:"expires,omitempty"`
	SHA256  string    `yaml:"sha256"`
}

// identity is a value, such as a token's hash, that links a credential to a principal.
type identity struct{ kind, value string }

// Kinds of identity.
const (
	tokenHash      = "token hash"
	certificateURI = "certificate URI"
	certificateDNS = "certificate DNS name"
	oidcSubject    = "OIDC subject"
	oidcGroup      = "OIDC group"
	// No credential has this kind. It stands for any token of a principal, past or future.
	principalName = "principal"
)

// issued returns a kind of identity that is distinct for each issuer.
func issued(kind, issuer string) string { return fmt.Sprintf("issuer %q: %s", issuer, kind) }

func (id identity) String() string { return id.export().String() }

func (id identity) export() auth.Identity { return auth.Identity{Kind: id.kind, Value: id.value} }

// index maps each identity in the auth file to its principal.
type index map[identity]*auth.Principal

// resolve looks up the principal of each identity and merges them into one. The result has the
// grants of all of them and the other fields of the first. resolve returns the zero Principal if no
// identity is in the index.
func (x index) resolve(identities []identity) auth.Principal {
	var out auth.Principal
	for _, id := range identities {
		p := x[id]
		if p == nil {
			continue
		}
		if out.Name == "" {
			out = *p
		}
		out.Grants = sortedGrants(slices.Concat(out.Grants, p.Grants))
	}
	return out
}

// sortedGrants returns a sorted copy of grants without duplicates.
func sortedGrants(grants []auth.Grant) []auth.Grant {
	return slices.Compact(slices.SortedFunc(slices.Values(grants), func(a, b auth.Grant) int { return strings.Compare(a.String(), b.String()) }))
}

// parse validates the contents of an auth file and indexes its identities.
func parse(data []byte) (authFile, index, error) {
	var f authFile
	// Reject a plaintext token first, because the errors below may quote the file.
	if at := regexp.MustCompile(TokenPrefix + `[0-9a-f]{64}`).FindIndex(data); at != nil {
		return f, nil, fmt.Errorf("line %d contains a token; store only its SHA-256 hash", 1+bytes.Count(data[:at[0]], []byte("\n")))
	}

	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(&f); err != nil && !errors.Is(err, io.EOF) {
		return f, nil, explainYAML(err)
	}
	if f.Principals == nil {
		return f, nil, errors.New("no principals are listed; run 'queuebox-server token create', or write 'principals: {}' to reject every caller")
	}
	if err := decoder.Decode(&yaml.Node{}); !errors.Is(err, io.EOF) {
		return f, nil, errors.New("want a single YAML document; merge the documents and remove the --- line between them")
	}

	// A name in the file must not contain a colon, so that it cannot collide with "ISSUER:SUBJECT",
	// the name given to a caller with a JWT.
	validName := regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.@/-]{0,127}$`)
	for name, e := range f.Issuers {
		if !validName.MatchString(name) {
			return f, nil, fmt.Errorf("issuer %q: want a name of up to 128 letters, digits and _.@/- that starts with a letter or digit", name)
		}
		if err := e.validate(); err != nil {
			return f, nil, fmt.Errorf("issuer %q: %w", name, err)
		}
	}

	x := index{}
	for _, name := range slices.Sorted(maps.Keys(f.Principals)) {
		if !validName.MatchString(name) {
			return f, nil, fmt.Errorf("principal %q: want a name of up to 128 letters, digits and _.@/- that starts with a letter or digit", name)
		}
		if err := x.add(name, f.Principals[name], f.Issuers); err != nil {
			return f, nil, fmt.Errorf("principal %q: %w", name, err)
		}
	}
	return f, x, nil
}

// explainYAML rewords an error of the YAML library, which names Go types, to say what to write.
func explainYAML(err error) error {
	if m := regexp.MustCompile(`(line \d+): field (.+) not found in type (\S+)`).FindStringSubmatch(err.Error()); m != nil {
		return fmt.Errorf("%s: unknown key %q; check its indentation, or use one of %s", m[1], m[2], strings.Join(keysOf(m[3]), ", "))
	}
	if m := regexp.MustCompile(`(line \d+): cannot unmarshal .* into (\[\]|map\[string\]\[\]|map|authn\.|auth\.Limits)`).FindStringSubmatch(err.Error()); m != nil {
		shapes := map[string]string{"[]": "a list, such as [a, b]", "map[string][]": "a list for each issuer, such as {company: [a, b]}"}
		return fmt.Errorf("%s: want %s", m[1], cmp.Or(shapes[m[2]], "keys with values, as in docs/guides/secure.md"))
	}
	if strings.HasPrefix(err.Error(), "yaml: line ") {
		// The library may name the line on which the enclosing block starts.
		return fmt.Errorf("%w; check the indentation and quotes from that line on", err)
	}
	return err
}

// keysOf returns the keys of the section of the auth file that has the named Go type.
func keysOf(typeName string) (keys []string) {
	for _, section := range []any{authFile{}, issuerEntry{}, consoleClient{}, principalEntry{}, tokenEntry{}, auth.Limits{}} {
		if t := reflect.TypeOf(section); t.String() == typeName {
			for field := range t.Fields() {
				key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
				keys = append(keys, key)
			}
		}
	}
	return keys
}

func (x index) add(name string, e principalEntry, issuers map[string]issuerEntry) error {
	err := e.Limits.Validate()
	put := func(kind, value string, expires time.Time) {
		id := identity{kind, value}
		if other := x[id]; other != nil {
			err = fmt.Errorf("%v already belongs to principal %q; list it only once", id, other.Name)
		}
		if value == "" {
			err = fmt.Errorf("%s is empty; remove it", kind)
		}
		x[id] = &auth.Principal{Name: name, Grants: e.Grants, Limits: e.Limits, Expires: expires.UTC()}
	}

	put(principalName, name, time.Time{})
	for i, t := range e.Tokens {
		if hash, err := hex.DecodeString(t.SHA256); err != nil || len(hash) != sha256.Size {
			return fmt.Errorf("tokens[%d].sha256: want 64 hexadecimal digits", i)
		}
		put(tokenHash, strings.ToLower(t.SHA256), t.Expires)
	}

	for _, san := range e.Certificates {
		if strings.Contains(san, ":") {
			put(certificateURI, san, time.Time{})
		} else {
			put(certificateDNS, strings.ToLower(san), time.Time{})
		}
	}

	putIssued := func(kind string, byIssuer map[string][]string) {
		for issuer, values := range byIssuer {
			if _, ok := issuers[issuer]; !ok {
				err = fmt.Errorf("issuer %q is not defined; add it under 'issuers'", issuer)
			}
			for _, value := range values {
				put(issued(kind, issuer), value, time.Time{})
			}
		}
	}
	putIssued(oidcSubject, e.Subjects)
	putIssued(oidcGroup, e.Groups)
	return err
}
