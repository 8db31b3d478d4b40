package authn

import (
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/auth"
)

// id returns the value of [auth.Principal.Credential]. For a token in the auth file, it ends with
// the token's [Token.ID].
func (k cacheKey) id() string {
	kind := "token"
	if k.isCertificate {
		kind = "certificate"
	}
	return fmt.Sprintf("%s:%x", kind, k.hash[:idLength/2])
}

// fact is one statement of a file that controls access, such as a principal's grant.
type fact struct {
	principal, text string
	// detail distinguishes facts that have the same text. It is not logged.
	detail string
}

// facts lists the issuers, principals, grants, limits and identities in f, whose index is x.
func (f authFile) facts(x index) map[fact]bool {
	facts := map[fact]bool{}
	for name, e := range f.Issuers {
		facts[fact{text: fmt.Sprintf("issuer %s at %s for %v", name, e.URL, e.Audiences), detail: fmt.Sprintf("%+v", e)}] = true
	}

	for name, entry := range f.Principals {
		facts[fact{principal: name, text: "principal"}] = true
		for _, g := range entry.Grants {
			facts[fact{principal: name, text: "grant " + g.String()}] = true
		}
		if entry.Limits != (auth.Limits{}) {
			facts[fact{principal: name, text: fmt.Sprintf("limits %+v", entry.Limits)}] = true
		}
	}

	for id, p := range x {
		if id.kind == principalName {
			continue
		}
		it := fact{principal: p.Name, text: id.String()}
		if id.kind == tokenHash {
			it.text = "token:" + id.value[:idLength]
			it.detail = id.value
		}
		if !p.Expires.IsZero() {
			it.text += " until " + p.Expires.Format(time.RFC3339)
		}
		facts[it] = true
	}

	return facts
}

// auditChanges passes the differences between *current and next to a.Audit, and then stores next in
// *current. Only the goroutine that watches the file may call it.
func (a *Authenticator) auditChanges(current *map[fact]bool, next map[fact]bool) {
	var changes [][]string
	compare := func(verb string, in, notIn map[fact]bool) {
		for it := range in {
			if !notIn[it] && a.Audit != nil {
				changes = append(changes, []string{it.principal, verb, it.text})
			}
		}
	}
	compare("added", next, *current)
	compare("removed", *current, next)
	*current = next
	slices.SortFunc(changes, slices.Compare)
	for _, c := range changes {
		if c[0] == "" {
			a.Audit(c[1], c[2])
		} else {
			a.Audit("principal", c[0], c[1], c[2])
		}
	}
}
