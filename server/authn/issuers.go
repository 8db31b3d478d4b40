package authn

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/go-jose/go-jose/v4/jwt"
)

// podCredentials is where Kubernetes mounts a pod's token and the cluster's CA.
const podCredentials = "/var/run/secrets/kubernetes.io/serviceaccount/" //nolint:gosec // a path

// issuerEntry is an issuer in the auth file; see docs/reference/access.md.
type issuerEntry struct {
	URL          string   `yaml:"url"`
	Audiences    []string `yaml:"audiences"`
	Kubernetes   bool     `yaml:"kubernetes"`
	DiscoveryURL string   `yaml:"discovery-url"`
	KeyFile      string   `yaml:"key-file"`
	CAFile       string   `yaml:"ca-file"`
	TokenFile    string   `yaml:"token-file"`
	SubjectClaim string   `yaml:"subject-claim"`
	GroupsClaim  string   `yaml:"groups-claim"`

	Console consoleClient `yaml:"console"`
}

func (e issuerEntry) validate() error {
	address := cmp.Or(e.DiscoveryURL, e.URL)
	u, err := url.Parse(address)
	if err := e.Console.validate(e.Audiences); err != nil {
		return err
	}
	switch {
	case (len(e.Audiences) == 0 && e.Console.ClientID == "") || slices.Contains(e.Audiences, ""):
		return errors.New("want one or more audiences, such as 'audiences: [queuebox]'")
	case err != nil || u.User != nil || (e.URL == "" && !e.Kubernetes):
		return errors.New("want a URL without credentials, such as https://login.example.com")
	case address == "" || e.KeyFile != "": // the address is not contacted
		return nil
	}
	return requireHTTPS(u)
}

// issuer holds the settings and keys of one issuer. A change to its entry replaces it.
type issuer struct {
	issuerEntry // with defaults applied
	name        string
	written     issuerEntry
	client      *http.Client
	// origin is a hash of the settings that give a single sign-on its meaning.
	origin    digest
	state     atomic.Pointer[issuerState]
	discovery discoveryCache
	// signers holds the fingerprints of the trusted keys. Authenticator.mu guards it.
	signers []digest
}

// newIssuer applies the entry's defaults and checks its files. It does not contact the issuer.
func newIssuer(cfg *Config, name string, e issuerEntry) (*issuer, error) {
	i := &issuer{issuerEntry: e, name: name, written: e}
	for _, path := range []*string{&i.KeyFile, &i.CAFile, &i.TokenFile, &i.Console.SecretFile} {
		*path = resolvePath(cfg.AuthFile, *path)
	}
	if i.Kubernetes {
		if err := i.useCluster(); err != nil {
			return nil, err
		}
	}
	i.DiscoveryURL = cmp.Or(i.DiscoveryURL, i.URL)
	i.Console.URL = strings.TrimSuffix(i.Console.URL, "/")
	i.SubjectClaim = cmp.Or(i.SubjectClaim, "sub")
	i.GroupsClaim = cmp.Or(i.GroupsClaim, "groups")
	i.origin = sha256.Sum256(fmt.Appendf(nil, "%q", []string{name, i.URL, i.SubjectClaim, i.GroupsClaim, i.Console.ClientID}))
	transport := issuerTransport{cmp.Or(cfg.OIDCTransport, http.DefaultTransport), i.CAFile}
	i.client = &http.Client{Transport: transport, Timeout: fetchTimeout}
	_, caErr := transport.current()
	_, tokenErr := i.token()
	_, secretErr := i.Console.secret()
	keys, keyErr := i.readKeyFile()
	i.signers = fingerprints(keys)
	i.allowFetch(keys)
	return i, cmp.Or(caErr, tokenErr, secretErr, keyErr)
}

// resolvePath makes a relative path in the auth file start in that file's directory.
func resolvePath(authFile, path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(authFile), path)
}

// SecretFiles returns the paths of the secrets that an auth file names, or nil if it is unusable.
func SecretFiles(authFile string) (paths []string) {
	data, readErr := os.ReadFile(authFile)
	if f, _, err := parse(data); readErr == nil && err == nil {
		for _, e := range f.Issuers {
			paths = append(paths, resolvePath(authFile, e.TokenFile), resolvePath(authFile, e.Console.SecretFile))
		}
	}
	return slices.DeleteFunc(paths, func(path string) bool { return path == "" })
}

// useCluster fills in the settings that a pod can find by itself.
func (i *issuer) useCluster() error {
	i.CAFile = cmp.Or(i.CAFile, podCredentials+"ca.crt")
	i.TokenFile = cmp.Or(i.TokenFile, podCredentials+"token")
	host := os.Getenv("KUBERNETES_SERVICE_HOST")
	port := os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" && i.DiscoveryURL == "" {
		return errors.New("KUBERNETES_SERVICE_HOST is not set; outside a pod, set discovery-url to the API server's URL")
	}
	i.DiscoveryURL = cmp.Or(i.DiscoveryURL, "https://"+net.JoinHostPort(host, cmp.Or(port, "443")))
	token, err := i.token()
	if err != nil {
		return fmt.Errorf("%w; mount the pod's token, as the Helm value mountServiceAccountToken does", err)
	}
	if i.URL != "" {
		return nil
	}
	// The cluster that issued this server's token also issues its callers' tokens.
	var own jwt.Claims
	if t, err := jwt.ParseSigned(token, algorithms()); err != nil || t.UnsafeClaimsWithoutVerification(&own) != nil || own.Issuer == "" {
		return fmt.Errorf("token-file %s names no issuer; set url", i.TokenFile)
	}
	i.URL = own.Issuer
	return nil
}

// loadIssuers returns the issuers of the auth file. An unchanged issuer keeps its keys.
func (a *Authenticator) loadIssuers(entries map[string]issuerEntry) ([]*issuer, error) {
	var issuers []*issuer
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		i := a.issuerNamed(name)
		if i == nil || !reflect.DeepEqual(i.written, entries[name]) {
			var err error
			if i, err = newIssuer(&a.cfg, name, entries[name]); err != nil {
				return nil, fmt.Errorf("issuer %q: %w", name, err)
			}
		}
		if at := slices.IndexFunc(issuers, func(other *issuer) bool { return other.URL == i.URL }); at >= 0 {
			return nil, fmt.Errorf("issuers %q and %q have the same URL %s; merge them", issuers[at].name, name, i.URL)
		}
		issuers = append(issuers, i)
	}
	return issuers, nil
}

func (a *Authenticator) currentIssuers() []*issuer {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.issuers
}

// issuerNamed returns nil if there is no such issuer.
func (a *Authenticator) issuerNamed(name string) *issuer {
	for _, i := range a.currentIssuers() {
		if i.name == name {
			return i
		}
	}
	return nil
}

// runIssuers fetches each issuer's keys in a goroutine of its own until ctx ends.
func (a *Authenticator) runIssuers(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := map[*issuer]context.CancelFunc{}
	for ctx.Err() == nil {
		issuers := a.currentIssuers()
		for i, stop := range running {
			if !slices.Contains(issuers, i) {
				stop()
				delete(running, i)
			}
		}
		for _, i := range issuers {
			if running[i] == nil {
				issuerCtx, stop := context.WithCancel(ctx)
				running[i] = stop
				wg.Go(func() { i.run(issuerCtx, a.log, func(signers []digest) { a.update(func() { i.signers = signers }) }) })
			}
		}
		select {
		case <-a.reloaded:
		case <-ctx.Done():
		}
	}
}
