package station

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// firstPort and lastPort bound the listen ports of stations that have Config.Peers. Without
	// Config.Dir, the port is an input to the peer name.
	firstPort = 6790
	lastPort  = 7789
)

// listen opens the sockets on the configured port, or on the first free port.
func (c *Config) listen() (*compose.Sockets, error) {
	switch {
	case c.Listen != "":
		return compose.Listen(c.host, c.Listen)
	case len(c.Peers) == 0:
		return compose.Listen(c.host, fmt.Sprintf(":%d", mesh.DefaultPort))
	}
	for port := firstPort; port <= lastPort; port++ {
		if s, err := compose.Listen(c.host, fmt.Sprintf(":%d", port)); err == nil {
			return s, nil
		}
	}
	return compose.Listen(c.host, ":0") // also reports any error that was not caused by a busy port
}

// machineIDFiles are the files that may contain a unique ID for this machine.
var machineIDFiles = []string{"/etc/machine-id", "/var/lib/dbus/machine-id", "/etc/hostid"}

// derivedName returns the peer name for a station that listens on the given port of this machine.
// Only one running program can hold the port, so the name is unique. If that program is killed, the
// next station on the port gets the same name, and with it the same address.
func (c *Config) derivedName(ctx context.Context, port uint16) peer.Name {
	if h := c.host; h != nil {
		return machine{id: h.Name, hostname: h.Name, addr: h.Addr}.name(c, port)
	}
	m := machine{addr: c.underlayAddr(ctx)}
	for _, file := range machineIDFiles {
		if b, err := os.ReadFile(file); err == nil && len(bytes.TrimSpace(b)) > 0 { // in many container images it is empty
			m.id = string(b)
			break
		}
	}
	m.hostname, _ = os.Hostname()
	m.mac = macOf(m.addr)
	return m.name(c, port)
}

// machine holds the properties that distinguish this machine from other machines.
type machine struct {
	id, hostname string
	addr         netip.Addr // on the underlay
	mac          net.HardwareAddr
}

// name returns the peer name for a station that listens on the given port. The name must be unique,
// because two running peers with the same name disconnect each other.
//
// Machines installed from the same image may share their ID and host name, and at different sites
// even their IP address. The MAC address is therefore included if the manufacturer assigned it. In
// a container without a machine ID, the only unique property may be Config.Hostname.
//
// A station that other peers dial has a unique IP address, so it does not need the MAC address. It
// may also have created the network and own all of its addresses, so its name must not change
// between releases.
func (m machine) name(c *Config, port uint16) peer.Name {
	own := ""
	switch {
	case len(c.Peers) == 0:
	case c.Listen == "" && len(m.mac) > 0 && m.mac[0]&2 == 0: // universally administered
		own = " " + m.mac.String()
	case m.id == "" && c.Hostname != "":
		own = " " + c.Hostname
	}
	return peer.StationName(peer.FromHardware(fmt.Appendf(nil, "%s\nstation %s %s %d%s", m.id, m.hostname, m.addr, port, own), nil))
}

// macOf returns the MAC address of the interface that has the given IP address, or nil.
func macOf(addr netip.Addr) net.HardwareAddr {
	links, _ := net.Interfaces()
	for _, l := range links {
		addrs, _ := l.Addrs()
		for _, a := range addrs {
			if n, ok := a.(*net.IPNet); ok && n.IP.Equal(addr.AsSlice()) {
				return l.HardwareAddr
			}
		}
	}
	return nil
}

// underlayAddr returns the source address that this machine uses to reach the first peer. It may
// resolve the peer's host name, but sends no packet to the peer.
func (c *Config) underlayAddr(ctx context.Context) netip.Addr {
	to := "192.0.2.1" // a documentation address (RFC 5737); only the route matters
	if len(c.Peers) > 0 {
		to = c.Peers[0]
	}
	if srvname.Is(to) {
		addrs, err := srvname.Lookup(ctx, srvname.System("ip"), to)
		if err != nil {
			return netip.Addr{}
		}
		to = slices.MinFunc(addrs, netip.AddrPort.Compare).String() // the order of the records is random
	}
	if _, _, err := net.SplitHostPort(to); err != nil {
		to = net.JoinHostPort(strings.Trim(to, "[]"), "9")
	}
	conn, err := new(net.Dialer).DialContext(ctx, "udp", to)
	if err != nil {
		return netip.Addr{}
	}
	defer func() { _ = conn.Close() }()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
}

// maxNameFile limits the size of the file that holds the peer name, in bytes.
const maxNameFile = 4096

// storedName returns the peer name stored in dir. On the first call for dir, it creates and stores
// a random name.
func storedName(dir string) (peer.Name, error) {
	path := filepath.Join(dir, "peer")
	b, err := textfile.ReadRegular(path, maxNameFile)
	if err == nil {
		name, err := peer.Parse(strings.TrimSpace(string(b)))
		if err != nil {
			return 0, fmt.Errorf("%s: %w; restore the file from a backup, or delete it to get a new name and address", path, err)
		}
		return name, nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return 0, err
	}
	name := peer.StationName(peer.Random())
	return name, atomicfile.Write(path, []byte(name.String()+"\n"), 0o600)
}
