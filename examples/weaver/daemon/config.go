package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/internal/feature/diagnostics"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/flowrecords"
	"github.com/overweave/overweave/examples/weaver/internal/feature/hostdns"
	"github.com/overweave/overweave/examples/weaver/internal/feature/kubernetes"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures a daemon. The zero value uses Weave Net's defaults and serves DNS, but does not
// allocate addresses or open a control socket.
type Config struct {
	// Version is shown in reports.
	Version string
	// Handover, if not nil, keeps the daemon's sockets open between runs; see package
	// fastdp/handover. Run does not close it.
	Handover *os.File

	// Name is the peer name. If it is zero, the daemon uses the name of the previous run, the MAC
	// address of an existing bridge, a name derived from the host's hardware IDs or a random name,
	// in that order of preference. With a zero Name, a cloned machine becomes a new peer
	// automatically.
	Name peer.Name
	// Identity is mixed into a name that is derived from hardware IDs. It distinguishes hosts whose
	// IDs are the same, such as cloned virtual machines.
	Identity string
	// Nickname identifies the peer in status output. The default is the host name.
	Nickname string

	// Host is the address on which the daemon listens for peers. The default is all addresses.
	Host netip.Addr
	// Port is the TCP and UDP port for peers. The default is 6783.
	Port uint16
	// Advertise is the address at which other peers should dial this host; see [mesh.Config.Advertise].
	Advertise netip.AddrPort
	// Peers lists the peers to connect to, each as host, host:port or an SRV name.
	Peers []string
	// Resume ignores Peers and uses the list of the previous run, including changes made by
	// clients.
	Resume bool
	// LaunchID identifies a command line. Changes that clients make to the list of peers survive a
	// restart as long as LaunchID and Peers stay the same.
	LaunchID string
	// Password authenticates the peers and encrypts their traffic. It is required unless MinSecurity is
	// [mesh.SecurityNone].
	Password []byte
	// MorePasswords are accepted in addition to Password, which is useful during a rotation.
	MorePasswords [][]byte
	// PasswordFile replaces Password and MorePasswords. It names a file with one password per line, whose
	// changes the daemon follows. Run fails if the file is missing or has no password.
	PasswordFile string
	// MinSecurity is the weakest handshake to accept. The default is [mesh.SecurityPAKE], or Weave Net's level
	// on a host that has imported Weave Net's data.
	MinSecurity mesh.Security
	// AllowWeakPassword lets a new host start with a guessable password.
	AllowWeakPassword bool
	// AllowWorkloadPeers lets containers reach the hosts' peer ports, although peers without a password are admitted.
	AllowWorkloadPeers bool
	// AllowTCPControl accepts a TCP address as HTTPAddr, although anybody who reaches it can control the daemon.
	AllowTCPControl bool
	// OperatorKey is the public key that may revoke peers and rotate the password. If it is zero, the
	// daemon takes no such orders.
	OperatorKey peer.Key
	// TrustedSubnets lists the underlay subnets between which frames are sent unencrypted.
	TrustedSubnets []netip.Prefix
	// ConnLimit is the maximum number of connections to peers. The default is 200. A negative value
	// removes the limit.
	ConnLimit int
	// FullMesh is the number of hosts up to which every host connects to every other host. The default is
	// 32. A negative value keeps the mesh full at any size.
	FullMesh int
	// NoDiscovery disables connections to peers that are not in Peers.
	NoDiscovery bool
	// PortMapping asks the default gateway to forward the UDP port, with PCP, NAT-PMP or UPnP.
	PortMapping bool
	// Leaf is for a host on a slow or metered link; see [mesh.Config.Leaf].
	Leaf bool
	// Ephemeral is for a host that an autoscaler replaces. At an orderly stop, the host leaves the cluster,
	// unless it has workloads, routes or manual DNS names.
	Ephemeral bool
	// UplinkRate, if not zero, paces the traffic to other hosts, in bits per second. Set it slightly below
	// the rate of the uplink, so that the backlog forms in a fair queue and not in the modem. The host
	// then sends its frames in user space. The rate must be between 32 kbit/s and 10 Gbit/s.
	UplinkRate int64
	// PreferNear makes this host's clients use the nearest healthy backends of a service, and lists the
	// nearest addresses of a shared name first.
	PreferNear bool
	// MinProtocol is the lowest protocol version to accept, 1 or 2. The default is 1.
	MinProtocol int

	// Mode determines how containers are connected to the overlays. The default is the first of
	// ModeBridged, "bridged_vxlan" and ModeBridge that the kernel supports.
	Mode Mode
	// Bridge is the name of the bridge, or of the datapath in ModeDirect. The default is "weave".
	Bridge string
	// MTU is the MTU of the bridge and the containers in bytes, at most 65521. By default an
	// existing bridge keeps its MTU, and a new bridge gets 1376.
	MTU int
	// Overlays lists the overlays to offer to peers. The default is all that are available.
	Overlays []string
	// Shortcut controls the eBPF programs that bypass the bridge in mode bridged_vxlan: "auto", which
	// is the default, "off", "direct", "on" or "encapsulate".
	Shortcut string
	// NoTAP makes the daemon use a packet socket on a veth pair instead of a TAP device.
	NoTAP bool
	// NoMulticastSnooping sends all multicast groups and ARP requests to all hosts and containers.
	NoMulticastSnooping bool
	// MaxPortMACs limits the MAC addresses behind one bridge port. The default is 1024. A negative value
	// removes the limit.
	MaxPortMACs int
	// RAGuard, NoRAGuard, SpoofGuard and NoBackstop are as in hostnet.Config.
	RAGuard, NoRAGuard, SpoofGuard, NoBackstop bool
	// Expose gives the host an address on the overlay. It requires Range.
	Expose bool
	// NoMasquerade disables masquerading of traffic that an exposed host routes between the overlay and other networks. Both
	// sides then need routes to each other.
	NoMasquerade bool

	// NoMasqueradeLocal lets containers of this host see the source address of connections from other networks.
	NoMasqueradeLocal bool
	// NoRoutes gives subnet routes only to the containers that ask for them.
	NoRoutes bool

	// Range is the IPv4 range to allocate from. It must be the same on all peers. If it is zero,
	// no IPv4 addresses are allocated.
	Range netip.Prefix
	// AllowOverlap accepts a Range that overlaps with a route of the host.
	AllowOverlap bool
	// DefaultSubnet is the subnet for containers that do not request a subnet. The default is
	// Range.
	DefaultSubnet netip.Prefix
	// IPv6 gives containers an IPv6 address in addition to their IPv4 address. Unless Range6 is set,
	// it comes from a unique local prefix that all peers derive from the IPv4 address ring.
	IPv6 bool
	// Range6 and DefaultSubnet6 are like Range and DefaultSubnet for IPv6. Range6 implies IPv6. The
	// default subnet is the first /64 of the range.
	Range6, DefaultSubnet6 netip.Prefix
	// IPv6First lists a container's IPv6 address before its IPv4 address.
	IPv6First bool
	// Bootstrap determines how peers agree on the first address ring.
	Bootstrap ipam.Bootstrap

	// ReclaimAfter is how long a peer may be unreachable before other peers reclaim its address
	// space. The default is one day. A negative value disables reclaiming.
	ReclaimAfter time.Duration

	// Grace is how long a container's addresses stay reserved after its interface has disappeared.
	// This lets a restarted container keep its addresses, and prevents reuse while ARP and DNS
	// caches may still hold them. The default is 30 seconds.
	Grace time.Duration

	// NoDNS disables the DNS server.
	NoDNS bool
	// DNSDomain is the DNS domain of containers. The default is "weave.local.".
	DNSDomain string
	// DNSListen is the listen address of the DNS server. See node.Settings.ResolverAddr for the default.
	DNSListen string
	// DNSTTL is the TTL of DNS responses. The default is one second. A negative value sets a TTL of
	// 0.
	DNSTTL time.Duration
	// DNSForwardTimeout is the timeout for queries to upstream servers. The default is five
	// seconds.
	DNSForwardTimeout time.Duration
	// DNSCacheSize is the number of upstream responses that the DNS server caches. The default is 10000. A
	// negative value disables the cache.
	DNSCacheSize int
	// ResolvConf is the file that lists the upstream servers for other domains. The default is the
	// host's resolvers.
	ResolvConf string
	// DNSAllow lists further subnets that may use the DNS server, which always answers the host, its
	// local bridges and the overlay.
	DNSAllow []netip.Prefix
	// MinAnswerLifetime is the least time for which the addresses of an outside name stay open for a workload with
	// an allow-to list. The default is one minute. See node.Settings.MinAnswerLifetime.
	MinAnswerLifetime time.Duration
	// HostDNS registers DNSDomain with systemd-resolved, so that the host resolves container names. It
	// cannot be combined with NoDNS, and takes effect while the host has an address on the overlay.
	HostDNS bool

	// Cluster follows a Kubernetes cluster until its context is canceled, and reports changes to
	// the enforcer. The daemon then enforces the cluster's network policies on the attachments that
	// are pods. If Cluster is nil, the last policies of the previous run stay in effect, if it had any.
	Cluster func(context.Context, *enforce.Enforcer) error
	// NoPolicies removes the network policies of the previous run. It has no effect if Cluster is set.
	NoPolicies bool
	// PolicyMetricsAddr is an optional address, host:port, that serves the metrics of network policies.
	PolicyMetricsAddr string

	// FlowRecords makes the daemon record the containers' connections.
	FlowRecords bool
	// IPFIXCollector is an optional UDP address, host:port, to which flow records are exported. It
	// implies FlowRecords.
	IPFIXCollector string

	// HTTPAddr is the address of the control socket: the path of a Unix socket, or host:port if
	// AllowTCPControl is set. If it is empty, there is no control socket.
	HTTPAddr string
	// WeaveNetAddr is an optional loopback address, host:port, on which Weave Net's HTTP API is
	// served to root. Other users get only /status, /ready and /metrics. That API is also served on
	// HTTPAddr, unless other hosts can reach HTTPAddr.
	WeaveNetAddr string
	// StatusAddr is an optional address, host:port, that serves the status and the metrics of Weave
	// Net's HTTP API. Only root on this host also gets the report and the DNS records.
	StatusAddr string
	// MetricsAddr is an optional address, host:port, that serves metrics in addition to the control
	// socket.
	MetricsAddr string
	// UIAddr is an optional loopback address, host:port, that serves the topology page.
	UIAddr string
	// DBPrefix is the common prefix of the paths of the daemon's files. Missing directories are
	// created. If it is empty, the daemon keeps no state across restarts.
	DBPrefix string
	// Import is the Weave Net 2.8 data file from which a new peer imports its name, allocations and
	// address space, or [ImportAuto]. If it is empty, nothing is imported.
	Import string

	// Docker configures the connection to a Docker engine.
	Docker Docker

	// Log receives the daemon's log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// Mode determines how containers are connected to the overlays. The values are the same as in Weave
// Net.
type Mode string

const (
	// ModeBridge uses a Linux bridge and forwards frames in user space.
	ModeBridge Mode = "bridge"
	// ModeBridged uses a Linux bridge that is connected to a kernel datapath.
	ModeBridged Mode = "bridged_fastdp"
	// ModeDirect connects containers directly to a kernel datapath.
	ModeDirect Mode = "fastdp"
)

// Docker configures the connection to a Docker engine. With the zero value the daemon does not use Docker.
type Docker struct {
	// API is the address of Docker's API. The default is $DOCKER_HOST, or Docker's standard socket.
	API string
	// OptionalAPI lets containers start in the driver's networks although the API is unreachable, unless a
	// container is known to have access rules. The labels of such a container have no effect until the API responds.
	OptionalAPI bool
	// Plugin enables the network driver and IPAM driver "weavemesh". It requires HTTPAddr.
	Plugin bool
	// PluginSocket is the socket on which Docker calls the drivers. The default is
	// [DefaultPluginSocket].
	PluginSocket string
	// ImplicitDefault puts a new Docker network that selects no network into the default network, as
	// Weave Net does. By default, the driver refuses such a Docker network, because it would not be isolated.
	ImplicitDefault bool

	// Proxy enables the proxy for Docker's API, with the settings below. It requires DBPrefix.
	Proxy bool
	// Listen lists the addresses of the proxy. The default is /var/run/weave/weave.sock, or
	// port 12375 if Docker listens on TCP and the proxy may use TCP. TCP requires TLS.Verify or AllowOpenProxy.
	Listen []string
	// TLS protects the proxy's TCP addresses.
	TLS TLS
	// AllowOpenProxy lets the proxy listen on TCP without verifying clients. Anybody who reaches it
	// then has root access to the host.
	AllowOpenProxy bool
	// OnlyIfAsked attaches only the containers that request an address.
	OnlyIfAsked bool
	// HostnameLabel names the label that holds a container's host name. If it is empty, the
	// container name is used.
	HostnameLabel string
	// HostnameMatch, if not nil, matches the parts of that name to replace with HostnameReplacement.
	HostnameMatch       *regexp.Regexp
	HostnameReplacement string

	RewriteInspect   bool // show the address on the overlay
	WithoutDNS       bool // give containers neither a name nor a DNS server
	NoMulticastRoute bool // give containers no route for multicast
	NoHosts          bool // leave their /etc/hosts as it is
	// Bridge is the name of Docker's bridge, at whose address containers reach the DNS server. The
	// default is "docker0".
	Bridge string
	// AllowBridge lets the containers on that bridge reach the overlay and this host's peer ports.
	AllowBridge bool
}

// TLS holds the proxy's TLS options, which mean the same as Docker's options.
type TLS struct {
	// Enabled turns TLS on. Verify also turns it on, and requires clients to present a certificate
	// that CA has signed.
	Enabled, Verify bool
	// CA, Cert and Key are the paths of PEM files. The defaults are ca.pem, cert.pem and key.pem in
	// $DOCKER_CERT_PATH or ~/.docker.
	CA, Cert, Key string
}

// internal returns the configuration of the Docker feature.
func (d Docker) internal() docker.Config {
	return docker.Config{
		API: d.API, OptionalAPI: d.OptionalAPI,
		Plugin: d.Plugin, PluginSocket: d.PluginSocket, ImplicitDefault: d.ImplicitDefault,
		Proxy: d.Proxy, Listen: d.Listen, TLS: proxy.TLS(d.TLS), AllowOpenProxy: d.AllowOpenProxy,
		OnlyIfAsked: d.OnlyIfAsked, RewriteInspect: d.RewriteInspect,
		HostnameLabel: d.HostnameLabel, HostnameMatch: d.HostnameMatch, HostnameReplacement: d.HostnameReplacement,
		WithoutDNS: d.WithoutDNS, NoMulticastRoute: d.NoMulticastRoute, NoHosts: d.NoHosts,
		Bridge: d.Bridge, AllowBridge: d.AllowBridge,
	}
}

// ImportAuto makes a new peer look for Weave Net's data file in its standard locations.
const ImportAuto = weavenet.ImportAuto

// DefaultPluginSocket is the socket on which Docker calls the plugin.
const DefaultPluginSocket = docker.DefaultPluginSocket

// RelayCommand is the command of this program that runs the relay of the Docker plugin.
const RelayCommand = docker.RelayCommand

// split distributes the configuration over the core and the features.
func (c Config) split() launch.Config {
	return launch.Config{
		Config: core.Config{
			Version: c.Version, Handover: c.Handover, Name: c.Name, Identity: c.Identity, Nickname: c.Nickname,
			Host: c.Host, Port: c.Port, Advertise: c.Advertise, Peers: c.Peers, Resume: c.Resume, LaunchID: c.LaunchID,
			Password: c.Password, MorePasswords: c.MorePasswords, MinSecurity: c.MinSecurity, TrustedSubnets: c.TrustedSubnets,
			AllowWeakPassword: c.AllowWeakPassword, AllowWorkloadPeers: c.AllowWorkloadPeers, AllowTCPControl: c.AllowTCPControl,
			ConnLimit: c.ConnLimit, FullMesh: c.FullMesh, NoDiscovery: c.NoDiscovery, PortMapping: c.PortMapping, MinProtocol: c.MinProtocol,
			Leaf: c.Leaf, Ephemeral: c.Ephemeral, UplinkRate: c.UplinkRate, PreferNear: c.PreferNear,
			Mode: hostnet.Mode(c.Mode), Bridge: c.Bridge, MTU: c.MTU, Overlays: c.Overlays, NoTAP: c.NoTAP, Shortcut: c.Shortcut,
			NoMulticastSnooping: c.NoMulticastSnooping, MaxPortMACs: c.MaxPortMACs,
			RAGuard: c.RAGuard, NoRAGuard: c.NoRAGuard, SpoofGuard: c.SpoofGuard, NoBackstop: c.NoBackstop,
			Expose: c.Expose, NoMasquerade: c.NoMasquerade, NoMasqueradeLocal: c.NoMasqueradeLocal, NoRoutes: c.NoRoutes,
			Range: c.Range, AllowOverlap: c.AllowOverlap, DefaultSubnet: c.DefaultSubnet,
			IPv6: c.IPv6, Range6: c.Range6, DefaultSubnet6: c.DefaultSubnet6, IPv6First: c.IPv6First,
			Bootstrap: c.Bootstrap, ReclaimAfter: c.ReclaimAfter, Grace: c.Grace,
			NoDNS: c.NoDNS, DNSDomain: c.DNSDomain, DNSListen: c.DNSListen, DNSTTL: c.DNSTTL,
			DNSForwardTimeout: c.DNSForwardTimeout, DNSCacheSize: c.DNSCacheSize, ResolvConf: c.ResolvConf, DNSAllow: c.DNSAllow,
			MinAnswerLifetime: c.MinAnswerLifetime,
			HTTPAddr:          c.HTTPAddr, DBPrefix: c.DBPrefix, Log: c.Log,
		},
		Docker:      c.Docker.internal(),
		Kubernetes:  kubernetes.Config{Cluster: c.Cluster, Off: c.NoPolicies, PolicyMetricsAddr: c.PolicyMetricsAddr},
		Security:    security.Config{File: passwordfile.File{Path: c.PasswordFile}, Operator: c.OperatorKey},
		Flows:       flowrecords.Config{Records: c.FlowRecords, Collector: c.IPFIXCollector},
		HostDNS:     hostdns.Config{Enabled: c.HostDNS},
		WeaveNet:    weavenet.Config{Addr: c.WeaveNetAddr, StatusAddr: c.StatusAddr, Import: c.Import},
		Diagnostics: diagnostics.Config{MetricsAddr: c.MetricsAddr, UIAddr: c.UIAddr},
	}
}

// load is like split, but also reads the password file and looks for protection that is not in effect.
func (c Config) load() (launch.Config, error) {
	l := c.split()
	switch {
	case c.PasswordFile != "" && len(c.Password)+len(c.MorePasswords) > 0:
		return l, errors.New("Config.PasswordFile cannot be combined with Password or MorePasswords")
	case len(c.MorePasswords) > 0 && len(c.Password) == 0:
		return l, errors.New("Config.MorePasswords requires Password")
	case c.PasswordFile != "":
		contents, err := l.Security.File.Read()
		if err != nil {
			return l, fmt.Errorf("Config.PasswordFile: %w", err)
		}
		l.UsePasswordFile(l.Security.File, contents)
	}
	l.Gaps = slices.Concat(core.EncryptionGaps(l.Config), l.ControlGaps(), l.Docker.Gaps())
	return l, nil
}
