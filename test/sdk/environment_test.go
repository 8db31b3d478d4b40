package sdk

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

const plaintext = "QUEUEBOX_SERVER_PLAINTEXT=true"

func environment(s *scenario) {
	token, cert := s.useSecureServer()
	tokenFile := filepath.Join(s.t.TempDir(), "token")
	require.NoError(s.t, os.WriteFile(tokenFile, []byte(token+"\n"), 0o600))
	enqueue := func(options obj, env ...string) *sdkError {
		s.env = env
		return s.connect(options).call("enqueue", withData(1)).Error
	}
	ca := "QUEUEBOX_CA_CERT=" + s.caFile
	s.Nil(enqueue(nil, ca, "QUEUEBOX_TOKEN=overridden", "QUEUEBOX_TOKEN_FILE="+tokenFile), "the SDK reads the token's file")
	s.Nil(enqueue(nil, ca, "QUEUEBOX_SERVER_TLS=true", "QUEUEBOX_CLIENT_CERT="+cert.CertFile, "QUEUEBOX_CLIENT_KEY="+cert.KeyFile),
		"the SDK reads the client certificate")
	s.Nil(enqueue(obj{"ca_file": s.caFile, "token": token}, plaintext, "QUEUEBOX_TOKEN_FILE=/missing"), "an option overrides the environment")

	// Kubernetes replaces a projected token by pointing a symbolic link at a new file.
	projected := tokenFile + ".link"
	require.NoError(s.t, os.WriteFile(tokenFile+".old", []byte("stale"), 0o600))
	require.NoError(s.t, os.Symlink(tokenFile+".old", projected))
	s.env = []string{ca, "QUEUEBOX_TOKEN_FILE=" + projected}
	rotating := s.connect(nil)
	rotating.fails("the server rejects the first token", "enqueue", withData(1))
	require.NoError(s.t, os.Symlink(tokenFile, projected+".new"))
	require.NoError(s.t, os.Rename(projected+".new", projected))
	s.until("the SDK to read the replaced token", func() bool { return rotating.call("enqueue", withData(1)).Error == nil })

	s.env = []string{"QUEUEBOX_SERVER_PLAINTEXT=perhaps"}
	d := s.launch(s.variants[0])
	d.mayExit = true
	s.Contains(d.fails("a bad value is an error", "connect").Message, "QUEUEBOX_SERVER_PLAINTEXT", "the error names the variable")
}

// resolve makes host resolve to ip for the drivers that start afterwards. They get a mount namespace
// with a private hosts file, so a later call also affects them.
func (s *scenario) resolve(host, ip string) {
	if s.etc == "" {
		s.etc = s.t.TempDir()
		// Lookups of other records must not leave the machine.
		require.NoError(s.t, os.WriteFile(filepath.Join(s.etc, "resolv.conf"), []byte("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n"), 0o600))
		require.NoError(s.t, os.WriteFile(filepath.Join(s.etc, "hosts"), nil, 0o600))
		if s.command("true").Run() != nil {
			need.Missing(s.t, "unshare", "use Linux, install util-linux and allow user namespaces")
		}
	}
	self, _ := os.Hostname()
	hosts := "127.0.0.1 localhost " + self + "\n" + ip + " " + host + "\n"
	require.NoError(s.t, os.WriteFile(filepath.Join(s.etc, "hosts"), []byte(hosts), 0o600))
}

// command returns a command that runs the program with the scenario's host names.
func (s *scenario) command(program string) *exec.Cmd {
	if s.etc == "" {
		return exec.Command(program)
	}
	const script = `mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/resolv.conf" /etc/resolv.conf && exec env no_proxy=test "$0"`
	return exec.Command("unshare", "--map-root-user", "--mount", "sh", "-c", script, program, s.etc)
}

// named returns the option that connects a driver to the scenario's server under a host name.
func (s *scenario) named(host string) obj {
	s.resolve(host, "127.0.0.1")
	_, port, _ := net.SplitHostPort(s.defect.wrap(s))
	return obj{"address": net.JoinHostPort(host, port)}
}

func plaintextServer(s *scenario) {
	address := s.named("server.test")
	d := s.connect(address, obj{"deadline_ms": leases(3).Milliseconds()})
	e := d.fails("a remote address defaults to TLS", "enqueue", withData(1))
	s.Contains(e.Message, plaintext, "the error names the remedy")
	d.work(1)
	s.until("the worker's log to name the remedy", func() bool { return strings.Contains(d.log(), plaintext) })

	s.env = []string{plaintext}
	s.connect(address).ok("enqueue", withData(1))
}

// underscoreInHost uses a name like those that Docker Compose gives to services.
func underscoreInHost(s *scenario) {
	s.env = []string{plaintext}
	d := s.connect(s.named("queue_server.test"))
	o := d.call("enqueue", withData([]obj{}))
	s.Nil(o.Error, "a host name may contain an underscore")
	d.work(1)
	s.completes("the worker connects too", o.OK.ID)
}

// movedLease is shorter than the 30 s for which gRPC and the JVM cache an address by default.
const movedLease = 20 * time.Second

func serverMoves(s *scenario) {
	const host = "server.test"
	s.env = []string{plaintext}
	s.resolve(host, "127.0.0.2")
	address := s.defect.wrap(s)
	_, port, _ := net.SplitHostPort(address)
	old := startProxyAt(s.t, "127.0.0.2:"+port, dial(s.t, address).Conn)
	gate, open := s.gate()
	id := s.enqueue(gate)
	s.connect(obj{"address": host + ":" + port}).work(2, withLease(movedLease)).await("started", id)
	s.resolve(host, "127.0.0.1")
	old.stop()
	time.Sleep(quietPeriod) // lets a renewal through the old address take effect
	s.renews("renewals follow the server's name", id)
	open()
	s.completes("a move of the server costs no attempt", id, s.enqueue())
}
