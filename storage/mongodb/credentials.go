package mongodb

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/auth"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/session" //nolint:staticcheck // see newClient
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/topology"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/xoptions"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// defaultPoolSize is the driver's default limit on the connections to each host.
const defaultPoolSize = 100

// newClient returns a client whose new connections use the current password and client certificate.
func newClient(cfg Config, o *options.ClientOptions) (*mongo.Client, error) {
	current := core.NewReloader(o, cfg.URL, cfg.CurrentURL, driverOptions, cfg.Log())
	if o.TLSConfig != nil && len(o.TLSConfig.Certificates) > 0 {
		o.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &current.Get().TLSConfig.Certificates[0], nil
		}
	}
	if cfg.CurrentURL == nil || o.Auth == nil || !o.Auth.PasswordSet {
		return mongo.Connect(o)
	}
	// The driver has no option for a password that changes. It does accept a topology that the caller
	// has built, and a topology takes any authenticator.
	if o.MaxPoolSize == nil {
		o.SetMaxPoolSize(defaultPoolSize)
	}
	config, err := topology.NewAuthenticatorConfig(&authenticator{current: current},
		topology.WithAuthConfigClock(new(session.ClusterClock)), topology.WithAuthConfigClientOptions(o)) //nolint:staticcheck // a topology needs it
	if err != nil {
		return nil, err
	}
	servers, err := topology.New(config)
	if err != nil {
		return nil, err
	}
	if err := xoptions.SetInternalClientOptions(o, "deployment", servers); err != nil {
		return nil, err
	}
	return mongo.Connect(o)
}

// driverOptions parses a URL with the driver, which also reads the files that the URL names.
func driverOptions(url string) (*options.ClientOptions, error) {
	o := options.Client().SetServerSelectionTimeout(selectionTimeout).ApplyURI(url)
	if err := o.Validate(); err != nil {
		return nil, fmt.Errorf("mongodb: %w", describeURL(err))
	}
	return o, nil
}

// authenticator logs each connection in with the current credentials.
type authenticator struct {
	current *core.Reloader[*options.ClientOptions]
	// last is reused while the credentials stay the same, because it caches the key that SCRAM
	// derives from the password at great cost.
	last atomic.Pointer[login]
}

// login is the driver's authenticator for one credential.
type login struct {
	driver.Authenticator

	credential *options.Credential
}

var _ auth.SpeculativeAuthenticator = (*authenticator)(nil)

func (a *authenticator) login() (driver.Authenticator, error) {
	o := a.current.Get()
	if o.Auth == nil {
		return nil, errors.New("the URL no longer has a user")
	}
	if last := a.last.Load(); last != nil && reflect.DeepEqual(last.credential, o.Auth) {
		return last.Authenticator, nil
	}
	next, err := auth.CreateAuthenticator(o.Auth.AuthMechanism, topology.ConvertCreds(o.Auth), o.HTTPClient)
	if err != nil {
		return nil, err
	}
	a.last.Store(&login{Authenticator: next, credential: o.Auth})
	return next, nil
}

// Auth implements driver.Authenticator.
func (a *authenticator) Auth(ctx context.Context, config *driver.AuthConfig) error {
	current, err := a.login()
	if err != nil {
		return err
	}
	return current.Auth(ctx, config)
}

// Reauth implements driver.Authenticator.
func (a *authenticator) Reauth(ctx context.Context, config *driver.AuthConfig) error {
	current, err := a.login()
	if err != nil {
		return err
	}
	return current.Reauth(ctx, config)
}

// CreateSpeculativeConversation implements auth.SpeculativeAuthenticator, which starts the login in
// the connection's handshake.
func (a *authenticator) CreateSpeculativeConversation() (auth.SpeculativeConversation, error) {
	current, err := a.login()
	if speculative, ok := current.(auth.SpeculativeAuthenticator); ok {
		return speculative.CreateSpeculativeConversation()
	}
	return nil, err
}
