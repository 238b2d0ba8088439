package station

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// DefaultNetwork is the default address range. It matches the default of weaver and Weave Net.
const DefaultNetwork = "10.32.0.0/12"

// maxLabel is the maximum length of a DNS label (RFC 1035, section 2.3.4).
const maxLabel = 63

// Config configures a [Node]. Either Password or Plaintext is required, except in package stationtest.
type Config struct {
	// Peers lists the hosts to connect to, as "host" or "host:port". One reachable host is enough.
	// If Peers is empty, the station creates a new network.
	Peers []string
	// Password is the network's shared secret, which authenticates the peers and encrypts all traffic.
	Password string
	// Plaintext must be set to run without a password. Any host that reaches the station can then join.
	Plaintext bool
	// AllowWeakPassword accepts a placeholder as the password; see [mesh.Config.AllowWeakPassword].
	AllowWeakPassword bool
	// MorePasswords are accepted in addition to Password, which is useful during a rotation. See
	// [Node.SetPasswords].
	MorePasswords []string
	// MinSecurity is the weakest handshake to accept; see [mesh.Config.MinSecurity].
	MinSecurity mesh.Security
	// Operator is the public key of the operator, who may revoke peers and rotate the password by
	// sending signed orders; see [keyring]. It corresponds to weaver's --operator-key. If it is
	// zero, the station takes no orders.
	Operator peer.Key
	// SavePasswords is called at each step of the operator's rotation. It must store the passwords, so
	// that the program can pass them as Password and MorePasswords when it restarts. If it is nil, the
	// station cannot take part in such a rotation.
	SavePasswords func(passwords []string) error `json:"-"`
	// Hostname is the station's DNS name, with or without the domain. It must be unique in the
	// network. The default is the machine's host name, with a suffix if that name is taken.
	Hostname string
	// Dir is a directory in which the peer name, its identity key and the address are stored across
	// restarts. It is created if necessary, and only one running station may use it. If empty, nothing is stored.
	Dir string
	// Listen is the TCP and UDP address on which the station accepts other peers, such as ":6783".
	// The default is port 6783 if Peers is empty, and otherwise the first free port from 6790
	// upwards.
	Listen string
	// Network is the address range shared by all hosts. The default is DefaultNetwork. If it is an IPv6
	// range, the station has no IPv4 address.
	Network netip.Prefix
	// IPv6 gives the station an IPv6 address in addition to its IPv4 address, like the --ipv6 flag of
	// the daemon. The address comes from Network6 or, if that is zero, from the unique local prefix
	// that all peers derive from the IPv4 network.
	IPv6 bool
	// Network6 is the IPv6 range shared by all hosts, a /64 or larger. It implies IPv6. The station
	// takes its address from the first /64.
	Network6 netip.Prefix
	// NamedNetwork is the isolated network to join, which is created if it does not exist; see
	// package [network]. The station then reaches only that network's members, and resolves only
	// their names. If it is empty, the station is in the default network.
	NamedNetwork string
	// Service, if not empty, makes the station a backend of the service with this name. A service
	// has one virtual address for all of its backends; see package [network]. Clients may connect
	// to the station as soon as Join returns.
	Service string
	// Domain is the network's DNS domain. The default is "weave.local.".
	Domain string
	// MTU is the maximum size of an IP packet in bytes. The default is 1376, which suits an
	// underlay with an MTU of 1500.
	MTU int
	// PortMapping asks the default gateway to forward the station's UDP port, with PCP, NAT-PMP or
	// UPnP. That gives direct paths through a symmetric NAT, but exposes the port to the Internet. It
	// works only on Linux.
	PortMapping bool
	// Leaf is for a station on a slow or metered link; see [mesh.Config.Leaf].
	Leaf bool
	// UplinkRate, if not zero, paces the traffic to other hosts, in bits per second. Set it slightly below
	// the rate of the uplink, so that the backlog forms in a fair queue and not in the modem. The rate must
	// be between 32 kbit/s and 10 Gbit/s, and covers the outer headers.
	UplinkRate int64
	// PreferNear makes the station use the nearest healthy backends of a service, and lists the
	// nearest addresses of a shared name first.
	PreferNear bool
	// Log receives messages for the operator. If nil, they are discarded.
	Log *slog.Logger

	host *simulated.Host // set by Join for package stationtest
}

// withDefaults validates c, and returns a normalized copy with the defaults filled in.
func (c Config) withDefaults() (Config, error) {
	c.Peers = slices.Clone(c.Peers)
	for i, p := range c.Peers {
		c.Peers[i] = strings.TrimSpace(p)
		if err := mesh.CheckTarget(c.Peers[i]); err != nil {
			return c, fmt.Errorf("Config.Peers: %w", err)
		}
	}
	if !c.Network.IsValid() {
		c.Network = netip.MustParsePrefix(DefaultNetwork)
	}
	if c.Network.Addr().Is6() {
		if c.Network6.IsValid() && c.Network6 != c.Network {
			return c, fmt.Errorf("Config.Network: %s is not an IPv4 range, and differs from Network6", c.Network)
		}
		c.Network6 = c.Network
	}
	if c.NamedNetwork = strings.TrimSpace(c.NamedNetwork); c.NamedNetwork != "" && c.Network.Addr().Is6() {
		return c, errors.New("Config.NamedNetwork: named networks need an IPv4 range in Network")
	}
	c.IPv6 = c.IPv6 || c.Network6.IsValid()
	if c.Domain = strings.ToLower(strings.Trim(strings.TrimSpace(c.Domain), ".")); c.Domain == "" {
		c.Domain = strings.TrimSuffix(dns.DefaultDomain, ".")
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	if c.Service = strings.TrimSuffix(strings.Trim(strings.ToLower(c.Service), ". "), "."+c.Domain); c.Service != "" && c.Network.Addr().Is6() {
		return c, errors.New("Config.Service: services need an IPv4 range in Network")
	}
	var err error
	c.Hostname, err = c.label()
	return c, err
}

// label validates Config.Hostname and returns it without the domain. The result is empty if
// Hostname is empty.
func (c *Config) label() (string, error) {
	name := strings.TrimSuffix(strings.ToLower(strings.TrimSpace(c.Hostname)), ".")
	name = strings.TrimSuffix(name, "."+c.Domain)
	if name == "" && c.Hostname != "" {
		return "", errors.New("Config.Hostname: name is blank")
	}
	for label := range strings.SplitSeq(name, ".") {
		if len(label) > maxLabel || strings.ContainsFunc(label, notInHostname) || strings.HasPrefix(label, "-") || strings.HasSuffix(label, "-") ||
			label == "" && name != "" {
			return "", fmt.Errorf("Config.Hostname: invalid host name %q; use letters, digits and hyphens", c.Hostname)
		}
	}
	return name, nil
}

func notInHostname(r rune) bool {
	return r != '-' && r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z')
}

// machineLabel converts this machine's host name to a valid DNS label that leaves room for a
// suffix.
func machineLabel() string {
	name, _ := os.Hostname() // an empty name becomes "station" below
	name, _, _ = strings.Cut(strings.ToLower(name), ".")
	name = strings.Map(func(r rune) rune {
		if notInHostname(r) {
			return '-'
		}
		return r
	}, name)
	if name = strings.Trim(name, "-"); name == "" {
		name = "station"
	}
	return name[:min(len(name), maxLabel-len("-abcdef"))]
}
