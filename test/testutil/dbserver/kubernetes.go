package dbserver

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// StartKubernetes starts etcd and a Kubernetes API server with the issuer and authorization
// settings of kubeadm. [BrokerPassword] is the bearer token of a cluster administrator. The default
// roles exist once /readyz succeeds. QUEUEBOX_TEST_KUBERNETES_BIN names the directory that contains
// kube-apiserver and etcd.
func StartKubernetes(t testing.TB) *Broker {
	t.Helper()
	bin := os.Getenv("QUEUEBOX_TEST_KUBERNETES_BIN")
	if bin == "" {
		need.Missing(t, "kubernetes", "set QUEUEBOX_TEST_KUBERNETES_BIN")
	}
	etcd := newBroker(t, bin, "ready to serve client requests")
	etcd.URL = "http://" + etcd.Addr()
	etcd.newCommand = func() *exec.Cmd {
		return etcd.Command("etcd", "--data-dir", etcd.DataDir, "--unsafe-no-fsync", "--listen-peer-urls", "http://"+etcd.TLSAddr,
			"--listen-client-urls", etcd.URL, "--advertise-client-urls", etcd.URL)
	}
	etcd.Start()

	b := newBroker(t, bin, "Serving securely on")
	b.URL, b.TLSAddr = "https://"+b.Addr(), b.Addr()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	keyFile := b.path("sa.key")
	b.writeFile(keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	tokens := b.configure("tokens.csv", "$PASSWORD,$USER,$USER,system:masters\n")
	b.newCommand = func() *exec.Cmd {
		return b.Command("kube-apiserver", "--etcd-servers", etcd.URL, "--bind-address=127.0.0.1", "--secure-port", strconv.Itoa(b.Port),
			// As in a cluster, jwks_uri names another address than the one that pods use.
			"--advertise-address=127.0.0.2", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
			"--tls-cert-file", b.path("server.pem"), "--tls-private-key-file", b.path("server.pem"),
			"--authorization-mode=Node,RBAC", "--token-auth-file", tokens,
			"--service-account-issuer=https://kubernetes.default.svc.cluster.local",
			"--service-account-key-file", keyFile, "--service-account-signing-key-file", keyFile)
	}
	b.Start()
	return b
}
