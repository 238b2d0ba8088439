package proxy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestDefaultAddress(t *testing.T) {
	require.Equal(t, "unix:///var/run/weave/weave.sock", DefaultAddress("unix:///var/run/docker.sock"))
	require.Equal(t, "tcp://0.0.0.0:12375", DefaultAddress("tcp://127.0.0.1:2375"))
}

// TestLink: the address of the proxy may be that of another socket, but not that of Docker.
func TestLink(t *testing.T) {
	dir := labtest.TempDir(t)
	own, other := filepath.Join(dir, "docker.sock"), filepath.Join(dir, "other.sock")
	for _, path := range []string{own, other} {
		l, err := net.Listen("unix", path)
		require.NoError(t, err)
		defer l.Close()
	}
	require.ErrorContains(t, link(own, own), "is Docker's own socket")
	require.FileExists(t, own)
	for range 2 {
		require.NoError(t, link(other, own))
		target, err := os.Readlink(other)
		require.NoError(t, err)
		require.Equal(t, DefaultSocket, target)
	}
}

// makeCertificate writes the files ca.pem, cert.pem and key.pem, for servers and clients at 127.0.0.1.
func makeCertificate(t *testing.T, dir string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	c := x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, IPAddresses: []net.IP{{127, 0, 0, 1}},
	}
	certificate, err := x509.CreateCertificate(rand.Reader, &c, &c, key.Public(), key)
	require.NoError(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	for name, block := range map[string]pem.Block{
		"ca.pem": {Type: "CERTIFICATE", Bytes: certificate}, "cert.pem": {Type: "CERTIFICATE", Bytes: certificate}, "key.pem": {Type: "PRIVATE KEY", Bytes: secret},
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&block), 0o600))
	}
}

// TestCertificates lets a client with a certificate in, and refuses one without.
func TestCertificates(t *testing.T) {
	dir := labtest.TempDir(t)
	t.Setenv("DOCKER_CERT_PATH", dir)
	_, err := TLS{Verify: true}.Config()
	require.ErrorContains(t, err, "--tlscert")
	makeCertificate(t, dir)
	security, err := TLS{Verify: true}.Config()
	require.NoError(t, err)
	l, err := Listen([]string{"tcp://127.0.0.1:0"}, "", security)
	require.NoError(t, err)
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })}
	go func() { _ = server.Serve(l.All[0]) }()
	defer server.Close()
	url := "https://" + strings.TrimPrefix(l.Addresses[0], "tcp://")

	own, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"))
	require.NoError(t, err)
	for _, certificates := range [][]tls.Certificate{{own}, nil} {
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: security.ClientCAs, Certificates: certificates}}}
		answer, err := client.Get(url)
		if certificates == nil {
			require.Error(t, err)
			continue
		}
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
	}
}

// TestLongAnswer passes a list on that is longer than any buffer.
func TestLongAnswer(t *testing.T) {
	long := strings.Repeat("image", 100_000)
	url := newProxy(t, Config{}, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, long) })
	answer, err := http.Get(url + "/v1.44/containers/list")
	require.NoError(t, err)
	body, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Len(t, body, len(long))
}

func TestKeyWithPassphrase(t *testing.T) {
	for _, block := range []*pem.Block{
		{Type: "ENCRYPTED PRIVATE KEY"}, {Type: "EC PRIVATE KEY", Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}},
	} {
		path := filepath.Join(t.TempDir(), "key.pem")
		require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(block), 0o600))
		_, err := TLS{Enabled: true, Cert: path, Key: path}.Config()
		require.ErrorContains(t, err, "encrypted with a passphrase")
	}
}
