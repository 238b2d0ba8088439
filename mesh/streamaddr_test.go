package mesh

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

var oddServices = []string{"web", "Web", "80", "a.b", "a]:b", " ü/%", "-", "x--me", "xn--a", strings.Repeat("s", 255)}

// TestHostFormat pins the format, because programs store host names and put them into certificates.
func TestHostFormat(t *testing.T) {
	p := peer.MustParse("0a::1")
	require.Equal(t, "my-web.0a0000000001.mesh.alt", StreamAddr{p, "my-web"}.Host())
	require.Equal(t, "x--k5swe.0a0000000001.mesh.alt", StreamAddr{p, "Web"}.Host())
	require.Len(t, StreamAddr{p, strings.Repeat("s", 140)}.Host(), 252)
}

func checkAddrRoundTrip(t *testing.T, addr StreamAddr) {
	host := addr.Host()
	for _, text := range []string{addr.String(), host, host + ":80", strings.ToUpper(host) + ".:443", " " + host + "\n"} {
		parsed, err := parseStreamAddr(text)
		require.NoError(t, err)
		require.Equal(t, addr, parsed)
	}

	u, err := url.Parse("http://" + host)
	require.NoError(t, err)
	require.Equal(t, host, u.Hostname())
	for label := range strings.SplitSeq(host, ".") {
		require.LessOrEqual(t, len(label), maxLabel)
	}
}

func TestStreamAddrRoundTrip(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for _, alphabet := range []string{"ax0-", "aZ.:[]% \xff"} {
		for size := range 255 {
			service := make([]byte, size+1)
			for i := range service {
				service[i] = alphabet[random.IntN(len(alphabet))]
			}
			checkAddrRoundTrip(t, StreamAddr{peer.Name(1 + random.Uint64N(1<<48-1)), string(service)})
		}
	}
}

func FuzzStreamAddr(f *testing.F) {
	for _, service := range oddServices {
		f.Add(StreamAddr{1, service}.Host())
		f.Add(StreamAddr{1, service}.String())
	}
	f.Fuzz(func(t *testing.T, text string) {
		checkAddrRoundTrip(t, StreamAddr{1, text})
		if addr, err := parseStreamAddr(text); err == nil {
			checkAddrRoundTrip(t, addr)
		}
	})
}

func TestDialContextRejects(t *testing.T) {
	r, err := New(Config{Name: 1, Plaintext: true})
	require.NoError(t, err)
	for _, address := range []string{
		"", "[", "localhost:3128", "127.0.0.1:80", "[::1]:80", "web.000000000001", "000000000001.mesh.alt",
		"web.1.mesh.alt", "web.000000000000.mesh.alt", "x--1.000000000001.mesh.alt", StreamAddr{1, "\x00system"}.Host(),
	} {
		_, err := r.DialContext(t.Context(), "tcp", address)
		require.ErrorAs(t, err, new(*net.AddrError), address)
	}

	_, err = r.DialContext(t.Context(), "udp", StreamAddr{1, "web"}.Host())
	require.ErrorIs(t, err, net.UnknownNetworkError("udp"))
}

// selfSigned returns a TLS configuration for both ends, whose certificate has one name.
func selfSigned(t *testing.T, host string) *tls.Config {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{host}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(noise(1<<10), template, template, public, private)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)

	roots := x509.NewCertPool()
	roots.AddCert(cert)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}}
}

func TestHTTPSToAnyService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), false)
		server := http.Server{Handler: http.NotFoundHandler()}
		defer server.Close()

		for _, service := range oddServices {
			host := StreamAddr{name(3), service}.Host()
			_, domain, _ := strings.Cut(host, ".")
			config := selfSigned(t, "*."+domain)
			listener, err := b.Listen(service)
			require.NoError(t, err)
			go func() { _ = server.Serve(tls.NewListener(listener, config)) }()

			client := http.Client{Transport: &http.Transport{DialContext: a.DialContext, TLSClientConfig: config}}
			response, err := client.Get("https://" + host)
			require.NoError(t, err, service)
			require.Equal(t, http.StatusNotFound, response.StatusCode)
			require.NoError(t, response.Body.Close())
		}
	})
}
