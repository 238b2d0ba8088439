//go:build docker

package e2e

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// This file has the actors of TestEntryPoints, who lack the password.

// silence is how long an outsider waits for a connection or a datagram that a firewall may have dropped.
const silence = time.Second

// A listeningSocket is a socket on which a machine accepts connections or datagrams.
type listeningSocket struct {
	network string // as in package net
	address string // as ss prints it
}

// temporarySuffix ends the name that the kernel remembers for a socket that the daemon has renamed.
var temporarySuffix = regexp.MustCompile(`\.\d+$`)

// sockets asks the kernel for the listening sockets that the machine has opened since its boot.
func (s *entryScene) sockets() (list []listeningSocket) {
	networks := map[string]string{"u_str": "unix", "u_seq": "unixpacket", "u_dgr": "unixgram"}
	for line := range strings.Lines(s.sh("ss --no-header --listening --numeric --tcp --udp --unix")) {
		fields := strings.Fields(line)
		socket := listeningSocket{network: fields[0], address: fields[4]}
		if network, ok := networks[socket.network]; ok {
			socket.network = network
			socket.address = temporarySuffix.ReplaceAllString(socket.address, "")
		}

		// Nobody can send to a Unix socket without a name.
		if socket.address != "*" && !slices.Contains(s.foreign, socket) && !slices.Contains(list, socket) {
			list = append(list, socket)
		}
	}
	return list
}

// addrPort returns the address of a TCP or UDP socket.
func (l listeningSocket) addrPort() (netip.AddrPort, bool) {
	addr, err := netip.ParseAddrPort(strings.Replace(l.address, "*", "0.0.0.0", 1))
	return addr, err == nil
}

// servesDNS reports whether the socket has the port of DNS, or the port to which a node redirects its workloads' queries.
func (l listeningSocket) servesDNS() bool {
	addr, _ := l.addrPort()
	return addr.Port() == 53 || addr.Port() == 253
}

// servesMesh reports whether the socket has the TCP port of a daemon or of a station.
func (l listeningSocket) servesMesh() bool {
	addr, _ := l.addrPort()
	return l.network == "tcp" && (addr.Port() == mesh.DefaultPort || addr.Port() == 6790)
}

// String returns a text such as "tcp *:6783". A port that the kernel has chosen appears as 0.
func (l listeningSocket) String() string {
	addr, ok := l.addrPort()
	if !ok {
		return l.network + " " + l.address
	}

	if l.servesDNS() {
		return dnsSockets
	}

	const firstEphemeralPort = 32768
	if addr.Port() >= firstEphemeralPort {
		addr = netip.AddrPortFrom(addr.Addr(), 0)
	}
	if addr.Addr().IsUnspecified() {
		return fmt.Sprintf("%s *:%d", l.network, addr.Port())
	}
	return l.network + " " + addr.String()
}

func socketNames(sockets []listeningSocket) (names []string) {
	for _, socket := range sockets {
		names = append(names, socket.String())
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// An outsider can open connections, but does not have the password.
type outsider struct {
	name  string
	local bool // it reaches the machine's loopback addresses and Unix sockets
	names bool // it may query the cluster's DNS records
	enter func(fn func() error) error

	dnsOnly bool // it is in a named network in which the machine is not exposed
}

// stranger returns a host on the LAN. It uses the machine as its gateway, so that it also reaches the
// addresses of the machine's other devices.
func (s *entryScene) stranger() outsider {
	h := s.addHost(entryStranger)
	require.NoError(s.t, h.Command(s.context(), "ip", "route", "add", "default", "via", entryMachine).Run())
	return outsider{name: "a stranger", enter: h.Do}
}

// workload returns the root user in the network namespace "workload".
func (s *entryScene) workload(isolated bool) outsider {
	return outsider{name: "a workload", names: true, dnsOnly: isolated, enter: s.enter("/run/netns/workload", 0)}
}

func (s *entryScene) localUser(uid int) outsider {
	return outsider{name: fmt.Sprint("user ", uid), local: true, names: true, enter: s.enter("/proc/1/ns/net", uid)}
}

func asUser(uid int) string {
	return fmt.Sprintf("setpriv --reuid %d --regid %[1]d --clear-groups ", uid)
}

// enter returns a function that runs fn as a user of the machine, in /srv and in a network namespace.
func (s *entryScene) enter(netns string, uid int) func(fn func() error) error {
	root := s.Root()
	change := func() error {
		ns, err := os.Open(root + netns)
		if err != nil {
			return err
		}
		defer ns.Close()

		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		if err := errors.Join(unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET), unix.Chroot(root), unix.Chdir("/srv")); err != nil {
			return err
		}

		// The wrappers of these system calls would change all threads.
		id := uintptr(uid)
		for _, call := range [][2]uintptr{{unix.SYS_SETGROUPS, 0}, {unix.SYS_SETGID, id}, {unix.SYS_SETUID, id}} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], 0, 0); errno != 0 {
				return errno
			}
		}
		return nil
	}

	return func(fn func() error) error {
		return onSpareThread(func() error {
			if err := change(); err != nil {
				s.t.Errorf("become user %d in %s: %v", uid, netns, err) // otherwise it would count as a refusal
				return err
			}
			return fn()
		})
	}
}

// onSpareThread runs fn on a thread that exits afterwards.
func onSpareThread(fn func() error) error {
	result := make(chan error)
	go func() {
		goruntime.LockOSThread()
		if unix.Gettid() != unix.Getpid() {
			result <- fn()
			return
		}

		// The main thread never exits, and /proc/self describes it.
		defer goruntime.UnlockOSThread()
		result <- onSpareThread(fn)
	}()
	return <-result
}

func (o outsider) dial(network, address string) (conn net.Conn, err error) {
	err = o.enter(func() (err error) {
		conn, err = net.DialTimeout(network, address, silence)
		return err
	})
	return conn, err
}

// probe tries to use each socket.
func (o outsider) probe(t *testing.T, sockets []listeningSocket) {
	var probes sync.WaitGroup
	defer probes.Wait()

	for _, socket := range sockets {
		addr, isIP := socket.addrPort()
		if !o.local && (!isIP || addr.Addr().IsLoopback()) {
			continue
		}

		address := socket.address
		if isIP && addr.Addr().IsUnspecified() {
			address = fmt.Sprint(entryMachine, ":", addr.Port())
		}

		probes.Go(func() {
			switch {
			case strings.HasPrefix(socket.String(), lockPrefix):
				o.checkSilent(t, address)
			case socket.network == "udp", socket.servesDNS():
				o.queryNames(t, socket.network, address)
			case o.dnsOnly:
				_, err := o.dial(socket.network, address)
				assert.ErrorContains(t, err, "timeout", "%s has reached %s", o.name, socket)
			case socket.servesMesh():
				o.joinMesh(t, address)
			default:
				o.sendRequests(t, socket.network, address)
			}
		})
	}
}

// joinMesh tries every handshake that is possible without the password.
func (o outsider) joinMesh(t *testing.T, address string) {
	// This is the control. It comes first because a peer slows down after wrong passwords.
	assert.NoError(t, o.join(t, address, mesh.Config{Password: []byte(entryPassword)}), "%s cannot join even with the password", o.name)

	for name, config := range map[string]mesh.Config{
		"no password":      {Plaintext: true},
		"a wrong password": {Password: []byte(rand.Text())},

		// The handshake must be refused as such, so even the right password is of no use.
		"the legacy handshake": {Password: []byte(entryPassword), MinSecurity: mesh.SecurityLegacy, NoDeltas: true},
	} {
		assert.Error(t, o.join(t, address, config), "%s has joined with %s", o.name, name)
	}
}

func (o outsider) join(t *testing.T, address string, config mesh.Config) error {
	config.Name = peer.Random()
	config.NoDiscovery = true
	config.Network = outsiderNetwork{from: o}
	router, err := mesh.New(config)
	if !assert.NoError(t, err) {
		return err
	}

	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()
	running.Go(func() { _ = router.Run(ctx) })

	_, err = router.JoinPeers(ctx, address)
	return err
}

// outsiderNetwork is the network of a router that only dials.
type outsiderNetwork struct {
	labNetwork
	from outsider
}

func (n outsiderNetwork) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (conn net.Conn, err error) {
	err = n.from.enter(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", to.String())
		return err
	})
	return conn, err
}

// privateRequests read or change something on one of our HTTP servers. Only /status with the pages about
// hosts, /ready and /metrics are public.
var privateRequests = []string{
	"GET /", "GET /report", "GET /status/dns", "GET /ip", "GET /name", "GET /ring", "GET /events", "GET /archive",
	"GET /topology", "GET /ui", "GET /updates", "GET /debug/pprof/", "GET /containers/json", "GET /key?stale",
	"POST /connect?peer=" + entryStranger, "POST /ip/intruder", "POST /attach", "POST /Plugin.Activate", "PUT /key", "DELETE /key",
}

// sendRequests speaks HTTP and SOCKS to a stream socket.
func (o outsider) sendRequests(t *testing.T, network, address string) {
	conn, err := o.dial(network, address)
	if errors.Is(err, syscall.ECONNRESET) {
		return
	}
	if network != "tcp" {
		// A Unix socket has no public part, whichever protocol it speaks.
		assert.ErrorIs(t, err, os.ErrPermission, "%s can connect to %s", o.name, address)
	}
	if err != nil {
		return
	}
	conn.Close()

	assert.False(t, o.usesProxy(address), "%s can use the proxy at %s", o.name, address)
	for _, request := range privateRequests {
		code, body := o.request(address, request)
		refused := code == 0 || (code >= http.StatusBadRequest && code <= http.StatusMethodNotAllowed)
		assert.True(t, refused, "%s gets %d for %s at %s: %.200s", o.name, code, request, address, body)
	}
}

// checkSilent checks a Unix socket that is only a lock. Anybody can connect, but no program responds.
func (o outsider) checkSilent(t *testing.T, address string) {
	conn, err := o.dial("unix", address)
	if !assert.NoError(t, err) {
		return
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(silence))
	_, _ = io.WriteString(conn, "GET /report HTTP/1.0\r\n\r\n") // the read fails too
	_, err = conn.Read(make([]byte, 1))
	assert.ErrorIs(t, err, os.ErrDeadlineExceeded, "%s gets a response at %s", o.name, address)
}

// send opens a TCP connection and sends a message. It returns nil if the server refuses that.
func (o outsider) send(address, message string) net.Conn {
	conn, err := o.dial("tcp", address)
	if err != nil {
		return nil
	}

	_ = conn.SetDeadline(time.Now().Add(waitAtMost))
	_, _ = io.WriteString(conn, message) // the next read fails too
	return conn
}

// request sends a request such as "GET /". The status code is 0 if there is no response.
func (o outsider) request(address, request string) (code int, body string) {
	conn := o.send(address, request+" HTTP/1.0\r\nHost: "+address+"\r\n\r\n")
	if conn == nil {
		return 0, ""
	}
	defer conn.Close()

	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return 0, ""
	}

	_ = conn.SetDeadline(time.Now().Add(10 * silence)) // some responses never end
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

// usesProxy reports whether a SOCKS5 proxy at the address leads to the page of the peer's container.
func (o outsider) usesProxy(address string) bool {
	const greeting, connect = "\x05\x01\x00", "\x05\x01\x00\x03\x03web\x00\x50"
	conn := o.send(address, greeting+connect+"GET / HTTP/1.0\r\n\r\n")
	if conn == nil {
		return false
	}
	defer conn.Close()

	response, _ := io.ReadAll(conn) // a refusal may be a reset
	return strings.Contains(string(response), "the page")
}

// queryNames checks that a port refuses or ignores a stranger's DNS query.
func (o outsider) queryNames(t *testing.T, network, address string) {
	if o.names {
		return
	}

	conn, err := o.dial(network, address)
	if err != nil {
		return
	}
	defer conn.Close()

	client := miekg.Client{Timeout: silence}
	response, _, err := client.ExchangeWithConn(new(miekg.Msg).SetQuestion("web.weave.local.", miekg.TypeA), &miekg.Conn{Conn: conn})
	if err == nil {
		assert.Equal(t, miekg.RcodeRefused, response.Rcode, "%s can resolve names at %s %s", o.name, network, address)
	}
}

// An impostorPeer listens at the address of a peer, and claims to have only the legacy handshake. That
// handshake starts with a greeting that does not depend on the password. The dialler's next message
// would allow an offline dictionary attack.
type impostorPeer struct {
	calls  atomic.Int32 // the connections that have ended
	leaked atomic.Int64 // the bytes that followed the greetings
}

func startImpostor(t *testing.T, h *lab.Host) *impostorPeer {
	l, err := h.Listen("tcp", fmt.Sprint(":", mesh.DefaultPort))
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })

	// The header has the versions 1 to 2, and is followed by the flag for encryption and a public key.
	greeting := "weave\x01\x02\x01" + strings.Repeat("k", 32)

	i := new(impostorPeer)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, greeting)
			n, _ := io.CopyN(io.Discard, conn, int64(len(greeting))+1)
			_ = conn.Close()

			i.leaked.Add(max(0, n-int64(len(greeting))))
			i.calls.Add(1)
		}
	}()
	return i
}

func (i *impostorPeer) check(t *testing.T) {
	waitFor(t, func() bool { return i.calls.Load() > 0 })
	assert.Zero(t, i.leaked.Load(), "an impostor has received a message that depends on the password")
}
