package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
)

// Config configures a [Node]. Dir is required, and so is either Password or Plaintext.
type Config struct {
	// Dir holds the node's identity, addresses and workloads. It is created if necessary. Only one running
	// node may use it.
	Dir string
	// Peers lists the hosts to connect to, as "host" or "host:port". One reachable host is enough. While a new
	// cluster divides its address range, it needs a majority of this host and the listed hosts.
	Peers []string
	// Password is the secret that all hosts share. It authenticates the peers and encrypts all traffic.
	// It is used verbatim, so trim the final newline if you read it from a file.
	Password string
	// Plaintext must be set to run without a password. Any host that reaches this host can then join.
	Plaintext bool
	// Range is the IPv4 range from which addresses are allocated. It must be the same on all hosts, and must
	// not overlap with their routes. The default is 10.32.0.0/12.
	Range netip.Prefix
	// IPv6 also gives workloads an IPv6 address, from a unique local prefix that all hosts derive alike.
	IPv6 bool

	// Handover, if not nil, keeps the node's sockets and its TAP device open between runs, so that the
	// kernel queues frames and DNS queries during a restart. Create it with New in package
	// fastdp/handover. The node does not close it; close it before [Reset].
	//
	// The node reuses only the sockets that match its settings, and closes the rest. If [Join] fails, it
	// closes all of them.
	Handover *os.File

	// Tune, if not nil, edits the default settings.
	Tune func(*Settings)
	// Setup, if not nil, is called when the node is built but not running yet. Use it to call [Node.Hook] and to
	// register gossip channels with [Parts.Router]. An error makes Join fail.
	Setup func(*Node) error
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger

	// Ext has the options for the driver of a container runtime, and for Weave Net's API. Most programs leave
	// it zero. It may change in any release; see package nodeext.
	Ext nodeext.Options

	machineField // set only by package nodetest
}

type machineField = machine.Carrier

// Settings are the details of a node's configuration; see [Config.Tune]. They reuse the configurations of the
// engines. The node sets the fields that connect the engines to each other or come from [Config], such as Bus,
// Store, Password and Log. Join fails if Tune sets such a field.
type Settings struct {
	// Mesh configures the connections to peers. Listen is the address of sleeve as well, and kernel tunnels
	// use the next port. If Name is zero, the node keeps its previous name, or chooses a random name.
	Mesh mesh.Config
	// Host configures the bridge, the MTU and the guards.
	Host hostnet.Config
	// Datapath configures forwarding in the kernel.
	Datapath fastdp.Config
	// Shortcut configures the eBPF programs that bypass the bridge, and NoShortcut turns them off.
	Shortcut   shortcut.Config
	NoShortcut bool
	// Carriers adds the program's own overlays, in order of preference. Two hosts that both have one prefer it to
	// the kernel's tunnels and to sleeve. The node runs them.
	Carriers []dataplane.Carrier
	// Overlays restricts the overlays that are offered to peers, by name. The default is all that are available.
	Overlays []string
	// AllowWorkloadPeers lets workloads reach the peer ports of the hosts, and so join the cluster as fully trusted
	// peers. By default, a node that starts without a password, or with [mesh.SecurityNone], drops such packets; see
	// [hostnet.Config.AllowWorkloadPeers]. Other nodes never drop them.
	AllowWorkloadPeers bool
	// PortMapping asks the NAT gateway to forward the UDP port to this host.
	PortMapping bool
	// UplinkRate, if not zero, paces the traffic to other hosts, in bits per second. Set it slightly below
	// the rate of the uplink, so that the backlog forms in a fair queue and not in the modem. The rate must
	// be between 32 kbit/s and 10 Gbit/s, and covers the outer headers. The host then sends its frames in user
	// space, and uses kernel tunnels only to receive.
	UplinkRate int64
	// PreferNear makes this host's clients use the nearest healthy backends of a service, and lists the
	// nearest addresses of a shared name first.
	PreferNear bool

	// IPAM configures the IPv4 allocator. Its Universe is Config.Range. Clear Universe to allocate no IPv4
	// addresses, which also disables named networks and services.
	IPAM ipam.Config
	// IPAM6 configures the IPv6 allocator. A valid Range implies Config.IPv6.
	IPAM6 ipam.BlockConfig
	// IPv6First lists a workload's IPv6 address before its IPv4 address.
	IPv6First bool
	// AllowOverlap starts the node even if a range overlaps with a route of the host.
	AllowOverlap bool
	// Grace is how long the addresses of an unplugged workload stay reserved. The default is 30 seconds.
	Grace time.Duration
	// Ephemeral is for a host that is unlikely to return after a stop, as in an autoscaling group. [Node.Close]
	// then hands the host's address ranges to another host and leaves the cluster, like [Node.Leave].
	//
	// The stop is an ordinary stop if the host has a running or kept workload, a route, a manual name or an address
	// that was allocated through [Parts.IPAM], or if no host responds that is not stopping too. A host that has left
	// can join again, and is then exposed as before, but gets no address until it reaches a host that owns ranges.
	Ephemeral bool

	// Resolver configures the DNS server, including the domain of workloads, which is "weave.local." by default.
	// The server answers this host, its local bridges and the overlay. Allow, AllowClient and AllowZone admit further clients.
	Resolver dnsserver.Config
	// ResolverAddr is the listen address of the DNS server, such as "0.0.0.0:53". If it is empty, the server binds
	// port 53 of each IPv4 address of the host and of each address on the overlay, except where another name
	// server runs. The value "bridges" limits the server to the overlay and to Docker's default bridge. That is
	// also the default on a host with its own resolver on a loopback address, such as systemd-resolved.
	//
	// Without a listen address and with "bridges", the sockets are bound to port 253 if the kernel permits it, and
	// nftables rules pass the queries for port 53 to them. Other programs can then bind port 53 at any time.
	ResolverAddr string
	// NoDNS disables names and the DNS server.
	NoDNS bool
	// MinAnswerLifetime is the least time for which an address stays open after a workload has resolved an
	// outside name in its AllowTo list. A longer TTL takes precedence. Raise it for clients that keep an address
	// beyond its TTL, such as a JVM with networkaddress.cache.ttl. The default is one minute, and the limit is 365 days.
	MinAnswerLifetime time.Duration

	// Expose gives the host an address in the default network, where it is the workloads' resolver and
	// gateway. It is true by default. The node does not turn on IP forwarding.
	Expose bool
	// Unrestricted makes the host a router for other machines, as [Node.Unrestrict] does, but is not stored. By
	// default, the host forwards only for its own workloads, published ports and routes.
	Unrestricted bool
	// NoMasquerade routes between the default network and other networks without translating addresses. It
	// implies Unrestricted.
	NoMasquerade bool
	// NoMasqueradeLocal preserves the source address of external connections to this host's workloads.
	NoMasqueradeLocal bool
	// NoRoutes gives subnet routes only to the workloads that ask for them with [Request.Routes].
	NoRoutes bool
}

// defaultGrace is long enough for a restart of Docker, which gives its containers 10 seconds to stop.
const defaultGrace = 30 * time.Second

const (
	defaultAnswerLifetime = time.Minute // covers the 30 seconds for which Java caches every answer by default
	maxAnswerLifetime     = 365 * 24 * time.Hour
)

// wiredFields lists the fields of the engines' configurations that the node sets itself.
var wiredFields = [][2]string{
	{"Mesh", "UID Store Listener Password Plaintext IdentityKey Targets DefaultPort ViaOverlay BackupSources Network Log"},
	{"Host", "Peer CheckVXLAN IPv6 AddressRanges Networks NetworksExist AllowWorkloadPeers Attached Store Handover Log"},
	{"Datapath", "Self Forwarder Name Bridge Shortcut Port MTU UserPort HostPort Protector ProtectorErr Handover Log"},
	{"Shortcut", "Subnets Networks Veto Skip Log"},
	{"IPAM", "Bus Store Adopt Log"},
	{"IPAM6", "Bus IPv4 Store Adopt"},
	{"Resolver", "Sockets Addresses Listen Zone View Ranges AllowZone Screen Log"},
}

// settings returns the defaults as edited by c.Tune.
func (c Config) settings() (Settings, error) {
	s := Settings{
		Host:     hostnet.Config{Bridge: hostnet.DefaultBridge},
		IPAM:     ipam.Config{Universe: cmp.Or(c.Range, netip.MustParsePrefix("10.32.0.0/12"))},
		Grace:    defaultGrace,
		Resolver: dnsserver.Config{Domain: dns.DefaultDomain, TTL: time.Second, HostResolvers: true},
		Expose:   true,
	}
	s.Mesh.Listen = netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort)
	s.Mesh.Nickname, _ = os.Hostname() // the nickname may be empty
	defaults := s
	if c.Tune != nil {
		c.Tune(&s)
	}
	// Tune may have replaced a whole configuration.
	s.Mesh.Listen = netip.AddrPortFrom(cmp.Or(s.Mesh.Listen.Addr(), netip.IPv4Unspecified()), cmp.Or(s.Mesh.Listen.Port(), mesh.DefaultPort))
	s.Host.Bridge = cmp.Or(s.Host.Bridge, defaults.Host.Bridge)
	s.Resolver.Domain = cmp.Or(s.Resolver.Domain, defaults.Resolver.Domain)
	return s, s.check()
}

func (s *Settings) check() error {
	for _, wired := range wiredFields {
		config := reflect.ValueOf(s).Elem().FieldByName(wired[0])
		for field := range strings.FieldsSeq(wired[1]) {
			if !config.FieldByName(field).IsZero() {
				return fmt.Errorf("invalid Settings.%s.%s: the node sets this field itself", wired[0], field)
			}
		}
	}
	switch r := s.IPAM.Universe; {
	case r.IsValid() && (!r.Addr().Is4() || r != r.Masked()):
		return fmt.Errorf("invalid Config.Range %s: want an IPv4 subnet without host bits; an IPv6 range belongs in Settings.IPAM6", r)
	case s.Mesh.Listen.Port() == math.MaxUint16:
		return errors.New("invalid Settings.Mesh.Listen: the port must be below 65535, because kernel tunnels use the next port")
	case s.Grace < 0:
		return errors.New("invalid Settings.Grace: it must not be negative")
	case s.MinAnswerLifetime < 0 || s.MinAnswerLifetime > maxAnswerLifetime:
		return errors.New("invalid Settings.MinAnswerLifetime: it must be between zero and 365 days")
	}
	if err := input.CheckPeerName(s.Mesh.Name); err != nil {
		return fmt.Errorf("invalid Settings.Mesh.Name: %w", err)
	}
	return nil
}

// options returns c.Ext with the location of the files in Prefix, which is empty only with NoFiles.
func (c Config) options(m *machine.Machine) (nodeext.Options, error) {
	o := c.Ext
	switch {
	case o.NoFiles:
		o.Prefix = ""
	case o.Prefix != "":
	case c.Dir == "":
		return o, errors.New("missing Config.Dir: a node must store its identity and its addresses")
	default:
		o.Prefix = nodeext.Prefix(c.Dir + "/")
		// A new node gets a random name, because clones of a virtual machine may have the same hardware IDs.
		o.Identity = cmp.Or(o.Identity, m.Entropy)
	}
	return o, nil
}

// checkAccess returns an error unless the configuration says how peers are authenticated.
func (c Config) checkAccess() error {
	switch {
	case c.Password == "" && !c.Plaintext:
		return errors.New("missing Config.Password; to run without encryption, set Config.Plaintext")
	case c.Password != "" && c.Plaintext:
		return errors.New("Config.Password and Config.Plaintext are both set")
	}
	for _, p := range c.Peers {
		if _, err := input.Target(p); err != nil {
			return fmt.Errorf("Config.Peers: %w", err)
		}
	}
	return nil
}
