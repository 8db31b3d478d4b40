// Package redact removes credentials from logs and errors where they leave the process (A12).
// Code that builds a message therefore need not know whether a value is secret.
package redact

import (
	"cmp"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

const (
	mask = "***"
	// minBare is the length from which a secret is also removed outside of its URL. A shorter one,
	// such as "postgres", would match unrelated text, and the masks would give it away.
	minBare = 10
)

var (
	// The first two parts of a JWT encode JSON objects. The group matches an escape sequence whose last
	// digit looks like the start of a JWT. It is kept, so that a log record stays valid.
	token      = regexp.MustCompile(`qbx_[0-9a-f]{16,}|(?:(\\[xuU][0-9a-f]+e)|e)yJ[\w-]{8,}\.e[wy][\w-]{6,}\.[\w-]*`)
	userinfo   = regexp.MustCompile(`://[^/]*:.*@`)
	urlInText  = regexp.MustCompile(`\w://[^\s"\\]*[?@][^\s"\\]*[^\s"\\:;,.)]`)
	scheme     = regexp.MustCompile(`^[\w+.-]+://`)
	plainHost  = regexp.MustCompile(`^([^:/]*|\[.*\])(:\d+)?([,/?]|$)`)
	lineBreaks = regexp.MustCompile(`\s*[\r\n]\s*`)
)

// HasCredential reports whether text contains a QueueBox token, a JWT or a URL with a password.
func HasCredential(text string) bool {
	return hasToken(text) || (strings.Contains(text, "://") && userinfo.MatchString(text))
}

func hasToken(text string) bool {
	return (strings.Contains(text, "qbx_") || strings.Contains(text, "eyJ")) && token.MatchString(text)
}

// Text masks the credentials that it can recognize by their form: QueueBox tokens, JWTs, and the
// user information and query of a URL.
func Text(text string) string {
	if hasToken(text) {
		text = token.ReplaceAllString(text, "${1}"+mask)
	}
	if !strings.Contains(text, "://") {
		return text
	}
	return urlInText.ReplaceAllStringFunc(text, func(url string) string {
		if strings.HasPrefix(url[1:], "://user:password@") { // an example in an error message
			return url
		}
		masked, _ := maskAddress(url[len("x://"):], true)
		return url[:len("x://")] + masked
	})
}

// maskAddress masks a connection string, or a URL without its scheme. It does not parse s, because
// the user may not have escaped the password. Instead, it masks whatever some reading of s makes a
// password, and everything from the first parameter or JSON object on, whatever the names are.
func maskAddress(s string, isURL bool) (masked, password string) {
	end, tail := len(s), ""
	if i := strings.IndexAny(s, "?={") + 1; i > 0 && i < len(s) {
		end, tail = i, mask
	}
	var from, to int
	colon := strings.IndexByte(s, ':')
	at := strings.LastIndexByte(s, '@')
	switch {
	case colon >= 0 && colon < at:
		from = colon + 1
		to = at
		password = s[colon+1 : at]
	case isURL && at > 0 && !strings.ContainsAny(s[:at], "/?"): // the user name may be a token
		to = at
	case isURL && colon >= 0 && !plainHost.MatchString(s): // the "@" is missing
		from, to = colon+1, len(s)
	default:
		return s[:end] + tail, ""
	}
	if to >= end {
		return s[:min(from, end)] + mask, password
	}
	return s[:from] + mask + s[to:end] + tail, password
}

// Secrets masks the secrets in the inputs of a process, in addition to those that [Text] masks. The
// zero value is ready to use, and its methods are safe for concurrent use.
type Secrets struct {
	mu       sync.Mutex
	masks    map[string]string
	sources  map[string]map[string]string // the masks of Relearn
	replacer *strings.Replacer            // built from the masks on demand
}

// Learn records the secret parts, if any, of an input such as an argument or an option's value.
func (s *Secrets) Learn(input string) {
	prefix := scheme.FindString(input)
	input = input[len(prefix):]
	if masked, password := maskAddress(input, prefix != ""); masked != input {
		s.replace(input, masked)
		s.Add(password)
	}
}

// Relearn is like [Secrets.Learn] for a source whose secrets keep changing. It forgets the inputs of
// the previous call for that source, so that short-lived passwords do not accumulate.
func (s *Secrets) Relearn(source string, inputs ...string) {
	var latest Secrets
	for _, input := range inputs {
		latest.Learn(input)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sources == nil {
		s.sources = map[string]map[string]string{}
	}
	s.sources[source] = latest.masks
	s.replacer = nil
}

// Add records a value that is secret as a whole.
func (s *Secrets) Add(secret string) {
	if len(secret) >= minBare {
		s.replace(secret, mask)
	}
}

func (s *Secrets) replace(text, masked string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replacer = nil
	if s.masks == nil {
		s.masks = map[string]string{}
	}
	// A parser may lowercase the text, and an error is printed on one line. The error may quote the
	// text, and the log may then quote the error.
	quote := func(s string) string { s = strconv.Quote(s); return s[1 : len(s)-1] }
	for _, form := range []func(string) string{strings.ToLower, func(s string) string { return lineBreaks.ReplaceAllString(s, " ") }, strings.Clone} {
		from := form(text)
		to := form(masked)
		s.masks[from] = to
		s.masks[quote(from)] = quote(to)
		s.masks[quote(quote(from))] = quote(quote(to))
	}
}

// Text returns text with its secrets masked.
func (s *Secrets) Text(text string) string {
	s.mu.Lock()
	if s.replacer == nil {
		masks := map[string]string{}
		maps.Copy(masks, s.masks)
		for _, latest := range s.sources {
			maps.Copy(masks, latest)
		}
		pairs := make([]string, 0, 2*len(masks))
		// Try longer texts first, because one may start with another.
		for _, from := range slices.SortedFunc(maps.Keys(masks), func(a, b string) int { return cmp.Compare(len(b), len(a)) }) {
			pairs = append(pairs, from, masks[from])
		}
		s.replacer = strings.NewReplacer(pairs...)
	}
	replacer := s.replacer
	s.mu.Unlock()
	return Text(replacer.Replace(text))
}

// Writer returns a writer that masks secrets before it writes to w. It examines each write
// separately, so a caller must write whole messages.
func (s *Secrets) Writer(w io.Writer) io.Writer { return writer{s, w} }

type writer struct {
	secrets *Secrets
	out     io.Writer
}

func (w writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.out, w.secrets.Text(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}
