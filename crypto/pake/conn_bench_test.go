package pake

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// tlsPair returns the two ends of a TLS 1.3 connection over loopback.
func tlsPair(b *testing.B) (client, server net.Conn) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(b, err)
	template := &x509.Certificate{DNSNames: []string{"server"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(b, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(b, err)

	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		RootCAs:      x509.NewCertPool(),
		ServerName:   "server",
		MinVersion:   tls.VersionTLS13,
	}
	config.RootCAs.AddCert(cert)

	client, server = tcpPair(b)
	return tls.Client(client, config), tls.Server(server, config)
}

// A workload moves count messages between two ends. Each end runs in its own goroutine.
type workload func(conn net.Conn, client bool, message []byte, count int) error

// oneWay sends the messages to the server, which reads them as io.Copy would and acknowledges the last.
func oneWay(conn net.Conn, client bool, message []byte, count int) error {
	if client {
		for range count {
			if _, err := conn.Write(message); err != nil {
				return err
			}
		}
		_, err := conn.Read(message[:1])
		return err
	}

	buf := make([]byte, 32<<10)
	for left := count * len(message); left > 0; {
		n, err := conn.Read(buf)
		if err != nil {
			return err
		}
		left -= n
	}
	_, err := conn.Write(buf[:1])
	return err
}

// pingPong sends each message to the server and back.
func pingPong(conn net.Conn, client bool, message []byte, count int) error {
	for step := range 2 * count {
		var err error
		if sending := (step%2 == 0) == client; sending {
			_, err = conn.Write(message)
		} else {
			_, err = io.ReadFull(conn, message)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// BenchmarkAgainstTLS compares a Conn with TLS 1.3 over loopback. In each iteration the two take turns,
// so that they suffer alike from other load on the machine. It reports the median rates, and the median
// of the iterations' ratios.
func BenchmarkAgainstTLS(b *testing.B) {
	for _, c := range []struct {
		name        string
		run         workload
		size, count int
	}{
		{"stream", oneWay, 64, 8192},
		{"stream", oneWay, 1 << 10, 8192},
		{"stream", oneWay, 16 << 10, 2048},
		{"stream", oneWay, 1 << 20, 32},
		{"pingpong", pingPong, 64, 1024},
		{"pingpong", pingPong, 4 << 10, 1024},
		{"pingpong", pingPong, 5000, 1024},
		{"pingpong", pingPong, 8 << 10, 1024},
		{"pingpong", pingPong, 16 << 10, 512},
		{"pingpong", pingPong, 17_000, 512}, // the smallest messages that need a second read
		{"pingpong", pingPong, 40_000, 256},
	} {
		b.Run(fmt.Sprintf("%s/%d", c.name, c.size), func(b *testing.B) {
			rate := func(client, server net.Conn) float64 {
				request, response := make([]byte, c.size), make([]byte, c.size)
				served := make(chan error, 1)

				began := time.Now()
				go func() { served <- c.run(server, false, response, c.count) }()
				require.NoError(b, c.run(client, true, request, c.count))
				require.NoError(b, <-served)
				return float64(c.size*c.count) / 1e6 / time.Since(began).Seconds()
			}

			client, server := securePair(tcpPair(b))
			tlsClient, tlsServer := tlsPair(b)

			var ours, theirs, ratios []float64
			for i := 0; b.Loop(); i++ {
				ours = append(ours, rate(client, server))
				theirs = append(theirs, rate(tlsClient, tlsServer))
				ratios = append(ratios, ours[i]/theirs[i])
			}

			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(ours), "pake-MB/s")
			b.ReportMetric(median(theirs), "tls-MB/s")
			b.ReportMetric(median(ratios), "ratio")
		})
	}
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}
