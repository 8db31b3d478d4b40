package webhook

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/queuebox/queuebox/server/relay"
)

// keptQuery maps the parameters that keep-query lists to the headers that stand for them. A query
// often carries a credential, so no other parameter becomes part of an event.
type keptQuery map[string]string

func parseKeptQuery(s *relay.Section, names []string) (keptQuery, error) {
	kept := keptQuery{}
	for i, name := range names {
		path := fmt.Sprintf("keep-query[%d]", i)
		header := "query-" + strings.ToLower(name)
		switch {
		case name == "" || strings.ContainsFunc(name, unicode.IsControl):
			return nil, s.Errorf(path, "is %q; use the name of a query parameter", name)
		case slices.Contains(slices.Collect(maps.Values(kept)), header):
			return nil, s.Errorf(path, "would be stored as %q, like an earlier parameter; remove one", header)
		}
		kept[name] = header
	}
	return kept, nil
}

// KeptHeaders implements [relay.HeaderKeeper].
func (r *receiver) KeptHeaders() []string { return slices.Sorted(maps.Values(r.keepQuery)) }

// apply adds the listed parameters of a request's query to its headers.
func (k keptQuery) apply(headers map[string]string, query string) {
	// A sender may sign the query but not the headers, so no header may pose as a parameter.
	for _, header := range k {
		delete(headers, header)
	}
	if query == "" {
		return
	}
	// Proxies repeat the URL in headers such as X-Original-URI.
	for name, value := range headers {
		headers[name] = strings.TrimSuffix(value, "?"+query)
	}
	// url.ParseQuery would drop a parameter that has a semicolon or a stray percent sign.
	for parameter := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(parameter, "=")
		if header, ok := k[unescapeQuery(name)]; ok {
			relay.AddHeader(headers, header, unescapeQuery(value))
		}
	}
}

// unescapeQuery decodes text, or returns it unchanged if it is malformed.
func unescapeQuery(text string) string {
	if decoded, err := url.QueryUnescape(text); err == nil {
		return decoded
	}
	return text
}
