package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"regexp"
	"time"

	"github.com/overweave/overweave/examples/weaver/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/diagnostics"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/kubernetes"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures a daemon. With the zero value it runs with the defaults of Weave Net and serves DNS, but allocates no
// addresses and has no control socket.
type Config struct {
	// Version is shown in reports.
	Version string

	// Name is the peer's name. Zero: the name of the previous run, else the MAC address of the bridge if it exists, else one
	// derived from the host's hardware IDs, else a random one.
	Name peer.Name
	// Identity distinguishes hosts with the same hardware IDs, such as copied virtual machines, if the name is derived from these.
	Identity string
	// Nickname is shown in status texts. Empty: the host name.
	Nickname string

	// Host is the address to listen on for peers. Zero: all addresses.
	Host netip.Addr
	// Port is the TCP and UDP port for peers. 0: 6783.
	Port uint16
	// Peers are the peers to connect to, each host or host:port.
	Peers []string
	// Resume replaces Peers by those of the previous run, with later changes by clients.
	Resume bool
	// LaunchID identifies a command line. Changes of the peers by clients are kept as long as it and Peers stay the same.
	LaunchID string
	// Password enables encryption between peers. Empty: no encryption.
	Password []byte
	// TrustedSubnets are the subnets of the underlay between which frames are not encrypted.
	TrustedSubnets []netip.Prefix
	// ConnLimit is the maximum number of connections to peers, as in mesh.Config. 0: 200; negative: no limit.
	ConnLimit int
	// NoDiscovery disables connections to peers that are not in Peers.
	NoDiscovery bool
	// MinProtocol is the lowest protocol version to accept, 1 or 2. 0: 1.
	MinProtocol int

	// Mode determines how containers are connected to the overlays. Empty: ModeBridged, or ModeBridge if the kernel has no
	// datapath.
	Mode Mode
	// Bridge is the name of the bridge, or of the datapath in ModeDirect. Empty: weave.
	Bridge string
	// MTU is the MTU of the bridge and of containers in bytes, at most 65521. 0: that of the existing bridge, 1376 for a new one.
	MTU int
	// Overlays are the names of the overlays to offer to peers. Empty: all available ones.
	Overlays []string
	// NoTAP makes the daemon use a packet socket on a veth pair instead of a TAP device.
	NoTAP bool
	// Expose gives the host an address on the overlay. It requires Range.
	Expose bool
	// NoMasquerade disables masquerading of traffic that an exposed host routes between the overlay and other networks. Both
	// sides then need routes to each other.
	NoMasquerade bool

	// NoMasqueradeLocal lets containers of this host see the source address of connections from other networks.
	NoMasqueradeLocal bool

	// Range is the address range for allocation, the same on all peers. Zero: no allocation.
	Range netip.Prefix
	// AllowOverlap accepts a Range that overlaps with a route of the host.
	AllowOverlap bool
	// DefaultSubnet is the subnet for containers that request none. Zero: Range.
	DefaultSubnet netip.Prefix
	// Bootstrap determines how peers agree on the first address ring.
	Bootstrap ipam.Bootstrap

	// ReclaimAfter is the time after which other peers reclaim the address space of an unreachable peer, see package ipam. 0: its
	// default; negative: never.
	ReclaimAfter time.Duration

	// Grace is the time for which the addresses of a container stay reserved after its interface is removed. A restarted
	// container keeps its addresses, and an address is not reused while ARP and DNS caches may still contain it. 0: 30 s.
	Grace time.Duration

	// NoDNS disables the DNS server.
	NoDNS bool
	// DNSDomain is the domain of containers. Empty: weave.local.
	DNSDomain string
	// DNSListen is the listen address of the DNS server. Empty: 0.0.0.0:53.
	DNSListen string
	// DNSTTL is the TTL of answers. 0: one second; negative: a TTL of 0.
	DNSTTL time.Duration
	// DNSForwardTimeout is the timeout for queries to other name servers. 0: 5 s.
	DNSForwardTimeout time.Duration
	// ResolvConf is the file with the name servers for other domains. Empty: the host's resolvers.
	ResolvConf string
	// DNSAllow are the subnets whose queries for other domains are forwarded. Empty: the host's addresses, Range, and private
	// addresses.
	DNSAllow []netip.Prefix

	// Cluster follows a Kubernetes cluster until its context ends, and tells the Enforcer what changes; see package enforce. The
	// daemon then enforces the network policies on attachments that are pods. Nil: there are no policies.
	Cluster func(context.Context, *enforce.Enforcer) error

	// HTTPAddr is the address of the control socket: the path of a Unix socket or host:port. Empty: none.
	HTTPAddr string
	// WeaveNetAddr is a loopback address, host:port, for clients of Weave Net. Its HTTP API is also served at a loopback HTTPAddr.
	// Empty: none.
	WeaveNetAddr string
	// StatusAddr is the address for the status, report and metrics of Weave Net's HTTP API, host:port. Empty: none.
	StatusAddr string
	// MetricsAddr is the address for metrics, host:port, in addition to the control socket. Empty: none.
	MetricsAddr string
	// UIAddr is a loopback address, host:port, for the topology page. Empty: none.
	UIAddr string
	// DBPrefix is the prefix of the daemon's files. Directories are created. Empty: no files, and no state after a restart.
	DBPrefix string
	// Import is the data file of Weave Net 2.8 from which a new peer imports its name, allocations and address space, or
	// ImportAuto. Empty: none.
	Import string

	// Docker configures the connection to a Docker engine.
	Docker Docker

	// Log is the logger. Nil: log messages are discarded.
	Log *slog.Logger
}

// Mode determines how containers are connected to the overlays. The names are those of Weave Net.
type Mode = host.Mode

// Modes; see package host.
const (
	ModeBridge  = host.ModeBridge
	ModeBridged = host.ModeBridged
	ModeDirect  = host.ModeDirect
)

// Docker configures the connection to a Docker engine. With the zero value the daemon does not use Docker.
type Docker struct {
	// API is the address of Docker's API. Empty: $DOCKER_HOST, or Docker's default socket.
	API string
	// Plugin enables the network driver and IPAM driver "weavemesh". It requires HTTPAddr.
	Plugin bool
	// PluginSocket is the socket on which Docker calls them. Empty: that of the name, in Docker's directory for plugins.
	PluginSocket string

	// Proxy enables the proxy for Docker's API, with the settings below. It requires DBPrefix.
	Proxy bool
	// Listen are the addresses of the proxy. Empty: [proxy.DefaultAddress].
	Listen []string
	TLS    proxy.TLS
	// OnlyIfAsked, HostnameLabel, HostnameMatch and HostnameReplacement are as in [proxy.Config].
	OnlyIfAsked                        bool
	HostnameLabel, HostnameReplacement string
	HostnameMatch                      *regexp.Regexp
	RewriteInspect                     bool // show the address on the overlay
	WithoutDNS                         bool // give containers neither a name nor a DNS server
	NoMulticastRoute                   bool // give containers no route for multicast
	NoHosts                            bool // leave their /etc/hosts as it is
	// Bridge is Docker's bridge. Containers reach the DNS server at its address. Empty: docker0.
	Bridge string
	// AllowBridge lets the containers on that bridge reach the overlay and this host's peer ports.
	AllowBridge bool
}

// ImportAuto makes a new peer search for the data file in the usual places of Weave Net.
const ImportAuto = weavenet.ImportAuto

// DefaultPluginSocket is the socket on which Docker calls the plugin.
const DefaultPluginSocket = docker.DefaultPluginSocket

// RelayCommand is the command of this program that runs the relay of the Docker plugin.
const RelayCommand = docker.RelayCommand

// HasStore reports whether an allocator has run with these files.
func (c Config) HasStore() bool { return c.split().HasStore() }

// split distributes the configuration over the core and the features.
func (c Config) split() launch.Config {
	return launch.Config{
		Config: core.Config{
			Version: c.Version, Name: c.Name, Identity: c.Identity, Nickname: c.Nickname,
			Host: c.Host, Port: c.Port, Peers: c.Peers, Resume: c.Resume, LaunchID: c.LaunchID,
			Password: c.Password, TrustedSubnets: c.TrustedSubnets,
			ConnLimit: c.ConnLimit, NoDiscovery: c.NoDiscovery, MinProtocol: c.MinProtocol,
			Mode: c.Mode, Bridge: c.Bridge, MTU: c.MTU, Overlays: c.Overlays, NoTAP: c.NoTAP,
			Expose: c.Expose, NoMasquerade: c.NoMasquerade, NoMasqueradeLocal: c.NoMasqueradeLocal,
			Range: c.Range, AllowOverlap: c.AllowOverlap, DefaultSubnet: c.DefaultSubnet,
			Bootstrap: c.Bootstrap, ReclaimAfter: c.ReclaimAfter, Grace: c.Grace,
			NoDNS: c.NoDNS, DNSDomain: c.DNSDomain, DNSListen: c.DNSListen, DNSTTL: c.DNSTTL,
			DNSForwardTimeout: c.DNSForwardTimeout, ResolvConf: c.ResolvConf, DNSAllow: c.DNSAllow,
			HTTPAddr: c.HTTPAddr, DBPrefix: c.DBPrefix, Log: c.Log,
		},
		Docker:      docker.Config(c.Docker),
		Kubernetes:  kubernetes.Config{Cluster: c.Cluster},
		WeaveNet:    weavenet.Config{Addr: c.WeaveNetAddr, StatusAddr: c.StatusAddr, Import: c.Import},
		Diagnostics: diagnostics.Config{MetricsAddr: c.MetricsAddr, UIAddr: c.UIAddr},
	}
}
