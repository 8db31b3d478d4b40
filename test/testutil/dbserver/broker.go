package dbserver

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// The account that [StartNATS], [StartRabbitMQ] and [StartKafka] create on their brokers.
const (
	BrokerUser     = "queuebox"
	BrokerPassword = "broker-password"
)

// Broker is a single-node message broker. The broker writes each message to a file before
// acknowledging it, so acknowledged messages survive [Server.Kill]. Do not call [Server.Exec] or
// [Server.Query] on a Broker.
type Broker struct {
	*Server

	// URL is the client address without TLS: a URL, or "host:port" for Kafka. It includes a password
	// only if the broker requires one.
	URL string
	// TLSAddr is the "host:port" that accepts TLS. CAFile is the PEM file of the certificate
	// authority that signed the broker's certificate.
	TLSAddr, CAFile string

	newCommand func() *exec.Cmd
	// readyText is the text that the broker logs once it is ready to accept connections.
	readyText string
}

// newBroker returns a stopped broker. Its certificate and key are in server.pem in its directory.
func newBroker(t testing.TB, binDir, readyText string) *Broker {
	t.Helper()
	b := &Broker{readyText: readyText}
	b.Server = newServer(t, b, Options{BinDir: binDir})
	b.TLSAddr, b.CAFile = address(ReservePort(t)), b.path("ca.pem")
	ca := testcert.NewCA(t)
	cert := ca.Issue(t, "127.0.0.1", "localhost")
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey) // the only format that Kafka reads
	require.NoError(t, err)
	b.writeFile(b.CAFile, string(ca.CertPEM))
	b.writeFile(b.path("server.pem"), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))+string(cert.CertPEM))
	return b
}

func (b *Broker) path(name string) string { return filepath.Join(b.Dir, name) }

func (b *Broker) command() *exec.Cmd { return b.newCommand() }

func (*Broker) signals() (clean, immediate syscall.Signal) { return syscall.SIGTERM, syscall.SIGKILL }

// configure writes a configuration file and returns its path. It expands variables such as $ADDR.
func (b *Broker) configure(name, text string) string {
	b.t.Helper()
	b.writeFile(b.path(name), strings.NewReplacer("$ADDR", b.Addr(), "$TLS_ADDR", b.TLSAddr, "$DATA", b.DataDir,
		"$PEM", b.path("server.pem"), "$USER", BrokerUser, "$PASSWORD", BrokerPassword).Replace(text))
	return b.path(name)
}

// StartNATS starts nats-server with JetStream. It listens on one port, where clients may connect
// with or without TLS and with or without a password.
func StartNATS(t testing.TB) *Broker {
	t.Helper()
	return StartNATSWith(t, `
tls: {cert_file: "$PEM", key_file: "$PEM", timeout: 30}
allow_non_tls: true
authorization: {users: [{user: "$USER", password: "$PASSWORD"}, {user: anonymous}], timeout: 30}
no_auth_user: anonymous
`)
}

// StartNATSWith starts nats-server with JetStream and appends settings to its configuration file.
// In settings, $PEM expands to the path of the file with the server's certificate and key, and
// $USER and $PASSWORD expand to [BrokerUser] and [BrokerPassword].
func StartNATSWith(t testing.TB, settings string) *Broker {
	t.Helper()
	program := need.Program(t, "nats-server")
	b := newBroker(t, "", "Server is ready")
	b.URL, b.TLSAddr = "nats://"+b.Addr(), b.Addr()
	config := b.configure("nats.conf", `
listen: "$ADDR"
jetstream: {store_dir: "$DATA"}
`+settings)
	b.newCommand = func() *exec.Cmd { return b.Command(program, "-c", config) }
	b.Start()
	return b
}

// StartRabbitMQ starts RabbitMQ. Clients must log in with [BrokerUser] and [BrokerPassword].
// QUEUEBOX_TEST_RABBITMQ_BIN names the directory that contains rabbitmq-server and epmd.
func StartRabbitMQ(t testing.TB) *Broker {
	t.Helper()
	bin := os.Getenv("QUEUEBOX_TEST_RABBITMQ_BIN")
	if bin == "" {
		need.Missing(t, "rabbitmq", "set QUEUEBOX_TEST_RABBITMQ_BIN")
	}
	// Start epmd, Erlang's port mapper, first. Otherwise Erlang would start it as a daemon, which
	// would outlive the test.
	epmd := &Broker{readyText: "entering the main select() loop"}
	epmd.Server = newServer(t, epmd, Options{BinDir: bin})
	epmd.newCommand = func() *exec.Cmd {
		return epmd.Command("epmd", "-d", "-d", "-address", "127.0.0.1", "-port", strconv.Itoa(epmd.Port))
	}
	epmd.Start()

	b := newBroker(t, bin, "Server startup complete")
	b.URL = "amqp://" + BrokerUser + ":" + BrokerPassword + "@" + b.Addr() + "/"
	env := append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "HOME="+b.Dir, "LC_ALL=C.UTF-8",
		"ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT="+strconv.Itoa(epmd.Port), "ERL_CRASH_DUMP_SECONDS=0",
		"RABBITMQ_NODENAME=rabbit@localhost", "RABBITMQ_DIST_PORT="+strconv.Itoa(ReservePort(t)),
		"RABBITMQ_MNESIA_BASE="+b.DataDir, "RABBITMQ_LOG_BASE="+b.Dir, "RABBITMQ_LOGS=-",
		"RABBITMQ_ENABLED_PLUGINS_FILE="+b.configure("plugins", "[]."),
		// With this variable, the rabbitmq-server script runs Erlang with exec, so signals sent to
		// the process reach Erlang directly.
		"RABBITMQ_ALLOW_INPUT=1",
		// Use one Erlang scheduler, because several would wait for each other on a busy machine.
		// Also disable busy waiting. ERL_FLAGS applies to RabbitMQ's startup helper processes too.
		"ERL_FLAGS=+S 1 +sbwt none +sbwtdcpu none +sbwtdio none",
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-noinput -kernel inet_dist_use_interface {127,0,0,1}",
		"RABBITMQ_CONFIG_FILE="+b.configure("rabbitmq.conf", `
listeners.tcp.default = $ADDR
listeners.ssl.default = $TLS_ADDR
ssl_options.certfile = $PEM
ssl_options.keyfile = $PEM
ssl_options.verify = verify_none
# The defaults, 10 and 5 seconds, are too short for a busy machine.
handshake_timeout = 60000
ssl_handshake_timeout = 60000
default_user = $USER
default_pass = $PASSWORD
`))
	b.newCommand = func() *exec.Cmd {
		cmd := b.Command("rabbitmq-server")
		cmd.Env = env
		return cmd
	}
	b.Start()
	return b
}

// RabbitMQCtl runs rabbitmqctl against a broker that StartRabbitMQ returned.
func (b *Broker) RabbitMQCtl(t testing.TB, args ...string) {
	t.Helper()
	cmd := b.Command("rabbitmqctl", args...)
	cmd.Env = b.newCommand().Env
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
}

// StartKafka starts Apache Kafka with automatic topic creation disabled. The TLS listener requires
// [BrokerUser] and [BrokerPassword], with SASL PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512.
// QUEUEBOX_TEST_KAFKA_LIBS names the directory of Kafka's JAR files. Use the libs directory of a
// Kafka distribution, or create a directory with
//
//	mvn -f kafka-pom.xml dependency:copy-dependencies -DoutputDirectory=DIR
func StartKafka(t testing.TB) *Broker {
	t.Helper()
	libs := os.Getenv("QUEUEBOX_TEST_KAFKA_LIBS")
	if libs == "" {
		need.Missing(t, "kafka", "set QUEUEBOX_TEST_KAFKA_LIBS")
	}
	program := need.Program(t, "java")
	b := newBroker(t, "", "Kafka Server started")
	b.URL = b.Addr()
	// broker.session.timeout.ms is short to speed up restarts. After SIGKILL, the broker cannot
	// register with the controller again until its previous session has timed out.
	config := b.configure("server.properties", fmt.Sprintf(`
process.roles=broker,controller
node.id=1
log.dirs=$DATA
listeners=PLAINTEXT://$ADDR,SASL_SSL://$TLS_ADDR,CONTROLLER://%[1]s
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers=%[1]s
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
ssl.keystore.type=PEM
ssl.keystore.location=$PEM
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
listener.name.sasl_ssl.plain.sasl.jaas.config=%[2]s.plain.PlainLoginModule required user_$USER="$PASSWORD";
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=%[2]s.scram.ScramLoginModule required;
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=%[2]s.scram.ScramLoginModule required;
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=4000
log.cleaner.dedupe.buffer.size=2097152
log.index.size.max.bytes=1048576
num.network.threads=1
num.io.threads=2
`, address(ReservePort(t)), "org.apache.kafka.common.security"))
	java := func(args ...string) []string {
		return append([]string{"-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", libs + "/*"}, args...)
	}
	account := "=[name=" + BrokerUser + ",password=" + BrokerPassword + "]"
	b.Run(program, java("kafka.tools.StorageTool", "format", "--standalone", "-t", "cXVldWVib3gtdGVzdHMtMQ", "-c", config,
		"--add-scram", "SCRAM-SHA-256"+account, "--add-scram", "SCRAM-SHA-512"+account)...)
	b.newCommand = func() *exec.Cmd { return b.Command(program, java("kafka.Kafka", config)...) }
	b.Start()
	return b
}
