package config_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
)

// linkVariables returns what Kubernetes sets for a Service, and Docker for a linked container,
// whose name in upper case is prefix.
func linkVariables(prefix string) []string {
	var environ []string
	for _, suffix := range []string{
		"_SERVICE_HOST=10.0.0.1",
		"_SERVICE_PORT=7420",
		"_SERVICE_PORT_GRPC_TLS=7420",
		"_PORT=tcp://10.0.0.1:7420",
		"_PORT=sctp://[fd00::1]:7420",
		"_PORT_7420_TCP=tcp://10.0.0.1:7420",
		"_PORT_7420_TCP_PROTO=tcp",
		"_PORT_7420_TCP_PORT=7420",
		"_PORT_7420_TCP_ADDR=10.0.0.1",
		"_PORT_7420_TCP_PORT_END=7422",
		"_PORT_53_UDP=udp://10.0.0.1:53",
		"_NAME=/worker/queuebox",
		"_ENV_QUEUEBOX_LISTEN=0.0.0.0:7420",
		"_ENV_http_proxy=",
	} {
		environ = append(environ, prefix+suffix)
	}
	return environ
}

func TestLinks_ServiceLinksAreIgnored(t *testing.T) {
	services := []string{"QUEUEBOX", "QUEUEBOX_HEADLESS", "QUEUEBOX_DB_1"}
	// A Service may be named like an option, as queuebox-server and queuebox-storage are.
	for _, option := range append(config.Table(), config.ClientTable()...) {
		services = append(services, option.Env)
	}
	environ := []string{"QUEUEBOX_SERVER=queuebox:7420"}
	for _, service := range services {
		environ = append(environ, linkVariables(service)...)
	}

	options, loader, err := load(t, nil, environ)
	require.NoError(t, err)
	require.Empty(t, loader.Settings(options))
	require.Equal(t, "queuebox:7420", config.NewLoader(environ).Client(nil).Server)
}

func TestLinks_MistakesThatResembleServiceLinksAreRejected(t *testing.T) {
	for _, entry := range []string{
		"QUEUEBOX_PORT=7420",
		"QUEUEBOX_HTTP_PORT=8080",
		"QUEUEBOX_HOST=0.0.0.0",
		"QUEUEBOX_QUEUE_NAME=mail",
		"QUEUEBOX_ENV=production",
		"QUEUEBOX_SERVICE=queuebox:7420",
		"QUEUEBOX_SEVER=QUEUEBOX_SERVICE_HOST=x",
	} {
		_, _, err := load(t, nil, []string{entry})
		require.ErrorContains(t, err, "unknown environment variable", entry)
	}
}
