package proxy

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/overweave/overweave/internal/format/textfile"

	"github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// DefaultSocket is the Unix socket of the proxy. Other paths are links to it.
const DefaultSocket = "/var/run/weave/weave.sock"

const defaultPort = "12375" // as for Weave Net

// Listeners are the sockets of a proxy.
type Listeners struct {
	All       []net.Listener
	Addresses []string // in DOCKER_HOST syntax, TCP addresses first
}

// Close closes all listeners and removes their sockets. Links to a socket stay.
func (l Listeners) Close() error {
	var errs []error
	for _, one := range l.All {
		if err := one.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// DefaultAddress returns the proxy's default listen address: TCP if Docker listens on TCP, and a
// Unix socket otherwise.
func DefaultAddress(dockerHost string) string {
	if strings.HasPrefix(dockerHost, "tcp://") {
		return "tcp://0.0.0.0:" + defaultPort
	}
	return "unix://" + DefaultSocket
}

// Listen opens the proxy's sockets. Each address is a path or host:port, with an optional scheme.
// The Unix socket gets the owner and mode of Docker's socket. If security is not nil, TCP listeners
// use TLS.
func Listen(addresses []string, dockerSocket string, security *tls.Config) (l Listeners, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, l.Close())
		}
	}()
	var sockets []string
	for _, address := range addresses {
		if path := strings.TrimPrefix(address, "unix://"); strings.HasPrefix(path, "/") {
			if len(sockets) == 0 {
				one, err := listenUnix(dockerSocket)
				if err != nil {
					return l, err
				}
				l.All = append(l.All, one)
			}
			if err := link(path, dockerSocket); err != nil {
				return l, err
			}
			sockets = append(sockets, "unix://"+path)
			continue
		}
		one, err := net.Listen("tcp", strings.TrimPrefix(address, "tcp://"))
		if err != nil {
			return l, fmt.Errorf("proxy address (-H): %w", err)
		}
		// Go reports the wildcard address as [::], but scripts look for 0.0.0.0.
		l.Addresses = append(l.Addresses, "tcp://"+strings.Replace(one.Addr().String(), "[::]:", "0.0.0.0:", 1))
		if security != nil {
			one = tls.NewListener(one, security)
		}
		l.All = append(l.All, one)
	}
	l.Addresses = append(l.Addresses, sockets...)
	return l, nil
}

func listenUnix(dockerSocket string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(DefaultSocket), 0o755); err != nil {
		return nil, err
	}
	if err := os.Remove(DefaultSocket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	l, err := listeners.ListenPrivate(DefaultSocket)
	if err != nil {
		return nil, fmt.Errorf("proxy socket: %w", err)
	}
	mode, uid, gid := fs.FileMode(0o600), 0, 0
	if info, err := os.Stat(dockerSocket); err == nil {
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			mode, uid, gid = info.Mode().Perm(), int(st.Uid), int(st.Gid)
		}
	}
	if err := errors.Join(os.Chown(DefaultSocket, uid, gid), os.Chmod(DefaultSocket, mode)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// link makes a path a link to the socket. It replaces only links and sockets, and not that of Docker.
func link(path, dockerSocket string) error {
	if listeners.SameFile(path, DefaultSocket) {
		return nil
	}
	if err := listeners.CheckProxySocket(path, dockerSocket); err != nil {
		return err
	}

	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.Symlink(DefaultSocket, path)
}

// maxPEM limits a certificate or key file. A bundle of all public CAs has about 250 KiB.
const maxPEM = 1 << 20

// TLS holds the TLS options, which mean the same as Docker's options.
type TLS struct {
	Enabled, Verify bool
	CA, Cert, Key   string // paths; the defaults are ca.pem, cert.pem and key.pem in $DOCKER_CERT_PATH or ~/.docker
}

// Config returns the server's TLS configuration, or nil if TLS is disabled.
func (t TLS) Config() (*tls.Config, error) {
	if !t.Enabled && !t.Verify {
		return nil, nil
	}
	dir := os.Getenv("DOCKER_CERT_PATH")
	if home, err := os.UserHomeDir(); dir == "" && err == nil {
		dir = filepath.Join(home, ".docker")
	}
	read := func(given, name string) ([]byte, error) {
		return textfile.Read(cmp.Or(given, filepath.Join(dir, name)), maxPEM)
	}
	cert, err := read(t.Cert, "cert.pem")
	if err != nil {
		return nil, fmt.Errorf("--tlscert: %w", err)
	}
	key, err := read(t.Key, "key.pem")
	if err != nil {
		return nil, fmt.Errorf("--tlskey: %w", err)
	}
	// The label of PKCS #8, and the header of OpenSSL's traditional format.
	if bytes.Contains(key, []byte("BEGIN ENCRYPTED PRIVATE KEY")) || bytes.Contains(key, []byte("Proc-Type: 4,ENCRYPTED")) {
		return nil, errors.New("--tlskey: the key is encrypted with a passphrase; decrypt it with: openssl pkey -in KEY -out NEW_KEY")
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("proxy certificate (--tlscert, --tlskey): %w", err)
	}
	c := &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	if !t.Verify {
		return c, nil
	}
	ca, err := read(t.CA, "ca.pem")
	if err != nil {
		return nil, fmt.Errorf("--tlscacert: %w", err)
	}
	c.ClientCAs, c.ClientAuth = x509.NewCertPool(), tls.RequireAndVerifyClientCert
	if !c.ClientCAs.AppendCertsFromPEM(ca) {
		return nil, errors.New("--tlscacert: the file contains no PEM certificate")
	}
	return c, nil
}
