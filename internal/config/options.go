// Package config defines and loads the options of queuebox-server. Each server option is a tagged
// field in one of the structs that [Options] embeds. The field defines a flag, a QUEUEBOX_
// environment variable, a configuration file key and the option's documentation. Flags override
// environment variables, which override the configuration file.
//
// To load options, pass a [Loader] to kong as a resolver, then call [Loader.Finish].
package config

import "time"

// EnvPrefix is the prefix of all the server's environment variables.
const EnvPrefix = "QUEUEBOX_"

// testEnvPrefix is the prefix of environment variables that configure tests. The server ignores
// them instead of rejecting them as unknown.
const testEnvPrefix = EnvPrefix + "TEST_"

// Options holds all server options.
type Options struct {
	ConfigOption
	StorageOptions
	ConnectionOptions
	SecurityOptions
	ListenOptions
	ServerOptions
	QueueOptions
	LogOptions
}

// ConfigOption holds the --config option, which names the configuration file. That option cannot be
// set in the file itself.
type ConfigOption struct {
	Config string `placeholder:"PATH" predictor:"file" group:"General" help:"YAML configuration file. Its keys are flag names without the leading dashes. It can also have four sections: 'sources' receive messages from other systems, 'routers' copy messages to other queues, 'destinations' send messages to other systems, and 'schedules' enqueue messages at set times (see docs/reference/relay.md)."`
}

// StorageOptions selects the database for the serve, migrate and doctor commands.
type StorageOptions struct {
	Storage               string `default:"sqlite://queuebox.db" placeholder:"URL" group:"Storage" help:"Database URL: sqlite://relative/path, sqlite:///absolute/path, postgres://user:password@host/database, mysql://user:password@host/database (also MariaDB), sqlserver://user:password@host?database=name or mongodb://user:password@host/database. Flags are visible in the process list, so use the environment variable or --storage-file for passwords."`
	StorageFile           string `placeholder:"PATH" predictor:"file" group:"Storage" help:"Read --storage from a file."`
	AllowUnsafeDurability bool   `negatable:"" group:"Storage" help:"Start even if the database can lose acknowledged writes, for example with fsync=off or innodb_flush_log_at_trx_commit=2."`
}

// ConnectionOptions holds the database options that the migrate command does not use.
type ConnectionOptions struct {
	ListenURL     string `name:"listen-url" placeholder:"URL" group:"Storage" help:"PostgreSQL URL on which the server listens for notifications from other replicas (QueueBox servers that use the same database). Set it to a direct connection if --storage points to a connection pooler. Defaults to --storage."`
	ListenURLFile string `name:"listen-url-file" placeholder:"PATH" predictor:"file" group:"Storage" help:"Read --listen-url from a file."`
	MaxConns      int    `default:"0" placeholder:"N" group:"Storage" help:"Maximum size of each replica's database connection pool. 0 selects the default: 10 for PostgreSQL, MySQL, MariaDB and SQL Server, and 100 for each MongoDB server."`
	AutoMigrate   bool   `negatable:"" group:"Storage" help:"Migrate the schema at startup instead of requiring 'queuebox-server migrate'. A SQLite database is migrated at startup even without this option, unless the file belongs to another program and does not have the QueueBox tables yet."`
}

// ListenOptions configures the server's listeners.
type ListenOptions struct {
	AddressOption
	HTTPListen    string `name:"http-listen" default:"127.0.0.1:7422" placeholder:"HOST:PORT" group:"Network" help:"Address of the HTTP/JSON API and the web console. It uses the same TLS and authentication as --listen. A non-loopback address requires the same security options as it does for --listen. Empty or 'off' disables it. If the option is not set and the default address is in use, the server starts without this listener."`
	HTTPHosts     string `name:"http-hosts" placeholder:"NAME,..." group:"Network" help:"Comma-separated host names that clients may use to reach --http-listen. The list also applies to --metrics-listen, --debug-listen and --inbox-listen if they are loopback addresses. IP addresses, localhost and the names in --tls-cert are always allowed. Other names are refused to prevent DNS rebinding."`
	Console       string `default:"on" enum:"on,read-only,off" placeholder:"MODE" group:"Network" help:"Web console on --http-listen: on, read-only or off. A read-only console offers no actions and shows no payloads. This option does not restrict the HTTP API."`
	InboxListen   string `default:"127.0.0.1:7423" placeholder:"HOST:PORT" group:"Network" help:"Address at which the server receives webhooks. It is used only if the 'sources' section of the configuration file has a webhook source at startup. It uses the same TLS settings as --listen. A non-loopback address requires the same security options as it does for --listen."`
	MetricsListen string `default:"127.0.0.1:7421" placeholder:"HOST:PORT" group:"Network" help:"HTTP address for /metrics, /livez and /readyz. Empty or 'off' disables it. Metrics expose queue names but no message contents."`
	DebugListen   string `placeholder:"HOST:PORT" group:"Network" help:"Loopback HTTP address for /debug/pprof/. Disabled by default."`
	Insecure      bool   `negatable:"" group:"Network" help:"Allow unencrypted, unauthenticated gRPC and HTTP on a non-loopback address. Use only on a trusted network."`
}

// SecurityOptions configures TLS and authentication on the gRPC and HTTP listeners.
type SecurityOptions struct {
	AuthFileOption
	TLSCert        string `name:"tls-cert" placeholder:"PATH" predictor:"file" group:"Security" help:"PEM certificate chain for --listen and --http-listen. Enables TLS. Reloaded when it changes."`
	TLSKey         string `name:"tls-key" placeholder:"PATH" predictor:"file" group:"Security" help:"PEM private key for --tls-cert."`
	TLSClientCA    string `name:"tls-client-ca" placeholder:"PATH" predictor:"file" group:"Security" help:"PEM file of CAs whose client certificates are accepted as an alternative to tokens. Reloaded when it changes."`
	BehindTLSProxy bool   `name:"behind-tls-proxy" negatable:"" group:"Security" help:"Allow plaintext gRPC and HTTP on a non-loopback address because a proxy terminates TLS. Requires --auth-file."`
}

// AuthFileOption locates the auth file for the serve and token commands.
type AuthFileOption struct {
	AuthFile string `placeholder:"PATH" predictor:"file" group:"Security" help:"YAML file that lists the principals (the identities that may call the server), with the credentials of each and its roles on queues. Enables authentication. Reloaded when it changes."`
}

// AddressOption is the gRPC address, shared by the serve and healthcheck commands.
type AddressOption struct {
	Listen string `default:"127.0.0.1:7420" placeholder:"HOST:PORT" group:"Network" help:"gRPC listen address. A non-loopback address requires --auth-file together with either --tls-cert or --behind-tls-proxy, unless --insecure is set."`
}

// ServerOptions holds the server's limits and timeouts.
type ServerOptions struct {
	MaxConnectionAge     time.Duration `default:"30m" placeholder:"DURATION" group:"Network" help:"Gracefully close connections at about this age so that clients rebalance across replicas. 0 disables it."`
	MaxClientConnections int           `default:"2000" placeholder:"N" group:"Network" help:"Maximum number of client connections, counted separately for gRPC and HTTP. A connection counts once the server has accepted an API call on it. At the limit, the server closes one connection of the principal (caller identity) that has the most connections. It chooses an idle connection if there is one, then the connection that has just arrived, then a busy one."`
	MaxBufferBytes       Bytes         `default:"64MiB" placeholder:"SIZE" group:"Network" help:"Memory limit for partly received requests and unsent responses, applied separately to gRPC and HTTP. At the limit, the server frees memory by closing slow connections of the principal (caller identity) that uses the most memory. The limit is never less than 3 * (--max-payload-bytes + 16MiB), even if you set a smaller value."`

	DrainTimeout      time.Duration `default:"20s" placeholder:"DURATION" group:"Server" help:"How long shutdown waits for in-flight requests. On a second SIGINT or SIGTERM, the server exits immediately."`
	MaxWait           time.Duration `default:"20s" placeholder:"DURATION" group:"Server" help:"Maximum time that a Claim call waits for a message, or that a WaitMessage call waits for a message to finish (at most 20s). A call that asks to wait longer waits only this long."`
	PollInterval      time.Duration `default:"1s" placeholder:"DURATION" group:"Server" help:"How often a replica queries the database on behalf of waiting Claim and WaitMessage calls (10ms to 1s). Events such as an enqueue trigger a query sooner."`
	MaxWaiters        int           `default:"10000" placeholder:"N" group:"Server" help:"Maximum number of concurrently waiting Claim and WaitMessage requests. At most half of them may be WaitMessage requests."`
	PrincipalRate     float64       `default:"0" placeholder:"N" group:"Server" help:"Maximum calls per second for each authenticated principal (caller identity). Calls that renew a lease or report the outcome of a message have separate, higher limits. 0 means unlimited. The auth file can set a different limit for a principal."`
	PrincipalWaiters  int           `default:"0" placeholder:"N" group:"Server" help:"Maximum number of waiting Claim and WaitMessage calls for each authenticated principal. With 0, a principal may use up to half of the --max-waiters that others are not using. The auth file can set a different limit for a principal."`
	PrincipalStreams  int           `default:"4000" placeholder:"N" group:"Server" help:"Maximum number of open Heartbeat streams for each authenticated principal. 0 means unlimited. The auth file can set a different limit for a principal."`
	PrincipalQueues   int           `default:"0" placeholder:"N" group:"Server" help:"Maximum number of existing queues that each authenticated principal may have created. With 0, a principal may use up to half of the --max-queues that others are not using. The auth file can set a different limit for a principal."`
	PrincipalMessages int           `default:"0" placeholder:"N" group:"Server" help:"Maximum number of unfinished messages for each authenticated principal. The count covers every queue to which the principal may enqueue, and includes messages that others enqueued there. 0 means unlimited. The auth file can set a different limit for a principal."`
	MaxStreamBytes    Bytes         `default:"64MiB" placeholder:"SIZE" group:"Server" help:"Memory limit for requests that the server has received on Heartbeat streams (which renew leases) and not yet answered. One connection may use half of it. When this memory runs low, the server pauses reading from streams, and may end a stream whose request is too large for the remaining memory."`
	Batching          bool          `default:"true" negatable:"" group:"Server" help:"Combine concurrent requests that enqueue, claim, renew or report the outcome of messages into shared database statements. Disabling it greatly reduces throughput and is meant for benchmarks. Client-side batching is unaffected. This option is a preview, so a later release may change it."`
	MaxPayloadBytes   Bytes         `default:"1MiB" placeholder:"SIZE" group:"Server" help:"Maximum payload size per message (at most 32MiB)."`
	CreateQueues      bool          `default:"true" negatable:"" group:"Queues" help:"Create a queue automatically on its first Enqueue. If disabled, use CreateQueue."`
	MaxQueues         int           `default:"10000" placeholder:"N" group:"Queues" help:"Maximum number of queues. 0 means unlimited."`
	QueueLabels       int           `default:"100" placeholder:"N" group:"Queues" help:"Maximum number of queues that metrics report by name. Further queues are reported together under the label '(other)'."`
}

// QueueOptions holds the default settings for new queues.
type QueueOptions struct {
	QueueLease              time.Duration `default:"30s" placeholder:"DURATION" group:"Queue defaults" help:"Default lease duration: how long a worker may hold a claimed message without renewing the lease. A worker can request another duration when it claims."`
	QueueMinLease           time.Duration `default:"1s" placeholder:"DURATION" group:"Queue defaults" help:"Minimum lease duration (at least 1ms)."`
	QueueMaxLease           time.Duration `default:"12h" placeholder:"DURATION" group:"Queue defaults" help:"Maximum lease duration (at most 168h)."`
	QueueMaxAttempts        int           `default:"20" placeholder:"N" group:"Queue defaults" help:"Maximum delivery attempts before a message is dead-lettered. 0 means unlimited."`
	QueueRetryMin           time.Duration `default:"1s" placeholder:"DURATION" group:"Queue defaults" help:"Delay before the first retry."`
	QueueRetryMax           time.Duration `default:"1h" placeholder:"DURATION" group:"Queue defaults" help:"Maximum retry delay."`
	QueueRetryMultiplier    float64       `default:"2" placeholder:"FACTOR" group:"Queue defaults" help:"Retry backoff multiplier (1 to 10)."`
	QueueRetryJitter        float64       `default:"0.2" placeholder:"FRACTION" group:"Queue defaults" help:"Largest fraction by which each retry delay is randomly shortened (0 to 1)."`
	QueueCompletedRetention time.Duration `default:"1h" placeholder:"DURATION" group:"Queue defaults" help:"Retention period for completed messages (at least 10m). Afterwards the message is no longer visible and its idempotency key can be reused."`
	QueueDeadRetention      time.Duration `default:"0s" placeholder:"DURATION" group:"Queue defaults" help:"Retention period for dead-lettered messages. 0 keeps them forever."`
}

// ClientOptions configures how administrative commands connect to a server. These options are not
// read from the configuration file.
type ClientOptions struct {
	Server          string `default:"127.0.0.1:7420" placeholder:"HOST:PORT" group:"Connection" help:"gRPC address of the server."`
	ServerTLS       bool   `name:"server-tls" negatable:"" group:"Connection" help:"Connect with TLS, using the system's root certificates."`
	CACert          string `name:"ca-cert" placeholder:"PATH" predictor:"file" group:"Connection" help:"PEM file of CA certificates to trust instead of the system's. Implies --server-tls."`
	ClientCert      string `placeholder:"PATH" predictor:"file" group:"Connection" help:"PEM client certificate for mutual TLS. Implies --server-tls."`
	ClientKey       string `placeholder:"PATH" predictor:"file" group:"Connection" help:"PEM private key for --client-cert."`
	Token           string `placeholder:"TOKEN" group:"Connection" help:"Bearer token or JWT. Flags are visible in the process list, so prefer the environment variable or --token-file."`
	TokenFile       string `placeholder:"PATH" predictor:"file" group:"Connection" help:"Read the token from a file. Overrides --token."`
	ServerPlaintext bool   `negatable:"" group:"Connection" help:"Allow an unencrypted connection to a non-loopback address. Use only on a trusted network."`
}

// LogOptions configures the log, which is written to standard error.
type LogOptions struct {
	LogLevel  string `default:"info" enum:"debug,info,warn,error" placeholder:"LEVEL" group:"Log" help:"Minimum log level: debug, info, warn or error."`
	LogFormat string `default:"text" enum:"text,json" placeholder:"FORMAT" group:"Log" help:"Log format: text or json."`
}
