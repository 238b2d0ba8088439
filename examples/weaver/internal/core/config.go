package core

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/dnsport"
	"github.com/overweave/overweave/examples/weaver/internal/store"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures the core. Features have configurations of their own.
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
	// Gaps lists the protection that the flags and the environment ask for in vain. The daemon logs
	// and reports it.
	Gaps []api.ProtectionGap
	// ConnLimit is the maximum number of connections to peers, as in mesh.Config. 0: 200; negative: no limit.
	ConnLimit int
	// NoDiscovery disables connections to peers that are not in Peers.
	NoDiscovery bool
	// MinProtocol is the lowest protocol version to accept, 1 or 2. 0: 1.
	MinProtocol int

	// Mode determines how containers are connected to the overlays. Empty: ModeBridged, or ModeBridge if the kernel has no
	// datapath.
	Mode host.Mode
	// Bridge is the name of the bridge, or of the datapath in ModeDirect. Empty: weave.
	Bridge string
	// MTU is the MTU of the bridge and of containers in bytes, at most 65521. 0: that of the existing bridge, 1376 for a new one.
	MTU int
	// Overlays are the names of the overlays to offer to peers. Empty: all available ones.
	Overlays []string
	// NoTAP makes the daemon use a packet socket on a veth pair instead of a TAP device.
	NoTAP bool
	// NoMulticastSnooping sends all multicast groups to all hosts and containers.
	NoMulticastSnooping bool
	// MaxPortMACs limits the MAC addresses behind one bridge port. 0: 1024; negative: no limit.
	MaxPortMACs int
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
	// DNSListen is the listen address of the DNS server. Empty: 0.0.0.0:53, or the bridges' addresses if that is in use.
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

	// HTTPAddr is the address of the control socket: the path of a Unix socket or host:port. Empty: none.
	HTTPAddr string
	// DBPrefix is the prefix of the daemon's files. Directories are created. Empty: no files, and no state after a restart.
	DBPrefix string

	// Log is the logger. Nil: log messages are discarded.
	Log *slog.Logger
}

const (
	defaultPort = 6783
	minMTU      = 576
	// defaultGrace is long enough for a restart of Docker, which gives its containers 10 s to end before it starts them again. It is that
	// of Weave Net.
	defaultGrace = 30 * time.Second
	maxMTU       = 65535
	maxProtocol  = 2           // of the mesh
	devicePrefix = "vethwe"    // of the names of devices other than the bridge
	minReclaim   = time.Minute // of package ipam
)

// WithDefaults returns the configuration with defaults, or an error if it is not valid.
func (c Config) WithDefaults() (Config, error) {
	if c.Nickname == "" {
		c.Nickname, _ = os.Hostname() // the nickname may be empty
	}
	setDefault(&c.Port, defaultPort)
	setDefault(&c.Bridge, host.DefaultBridge)
	setDefault(&c.DefaultSubnet, c.Range)
	setDefault(&c.DNSDomain, "weave.local.")
	setDefault(&c.DNSListen, dnsport.Default)
	setDefault(&c.DNSTTL, time.Second)
	setDefault(&c.Grace, defaultGrace)
	if !c.Host.IsValid() {
		c.Host = netip.IPv4Unspecified()
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c, c.validate()
}

// validate returns an error for an invalid configuration, before anything is changed on the host. The errors name the flags of
// the command line.
func (c Config) validate() error {
	if err := input.CheckPeerName(c.Name); err != nil {
		return fmt.Errorf("--name: %w", err)
	}
	switch {
	case strings.HasPrefix(c.Bridge, devicePrefix):
		return fmt.Errorf("--weave-bridge: names that begin with %s are those of other devices of the daemon", devicePrefix)
	case c.MTU != 0 && c.MTU < minMTU || c.MTU > maxMTU:
		return fmt.Errorf("--mtu: MTU %d is not between %d and %d", c.MTU, minMTU, maxMTU)
	case c.Port == math.MaxUint16:
		return errors.New("--port must be below 65535: tunnels use the next port")
	case !slices.Contains([]host.Mode{"", host.ModeBridge, host.ModeBridged, host.ModeDirect}, c.Mode):
		return fmt.Errorf("--mode: %q is none of %s, %s and %s", c.Mode, host.ModeBridge, host.ModeBridged, host.ModeDirect)
	case c.Host.IsMulticast():
		return fmt.Errorf("--host: %s is a multicast address", c.Host)
	case c.MinProtocol < 0 || c.MinProtocol > maxProtocol:
		return fmt.Errorf("--min-protocol-version: %d is not between 1 and %d", c.MinProtocol, maxProtocol)
	case c.Grace < 0:
		return errors.New("--ipalloc-grace must not be negative")
	case c.ReclaimAfter > 0 && c.ReclaimAfter < minReclaim:
		return fmt.Errorf("--ipalloc-reclaim-after: %s is less than %s", c.ReclaimAfter, minReclaim)
	case c.DNSForwardTimeout < 0:
		return errors.New("--dns-fallback-timeout must not be negative")
	case c.Expose && !c.Range.IsValid():
		return errors.New("--expose needs --ipalloc-range: the host gets its address on the overlay from there")
	case !c.Range.IsValid() && c.DefaultSubnet.IsValid():
		return errors.New("--ipalloc-default-subnet needs --ipalloc-range")
	case c.Range.IsValid() && !c.DefaultSubnet.Overlaps(c.Range):
		return fmt.Errorf("--ipalloc-default-subnet: %s is not in --ipalloc-range %s", c.DefaultSubnet, c.Range)
	}
	return nil
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Files returns the location of the daemon's files.
func (c Config) Files() store.Prefix { return store.Prefix(c.DBPrefix) }

// HasStore reports whether an allocator has run with these files.
func (c Config) HasStore() bool {
	exists, _ := c.Files().HasAllocations()
	return exists
}

// tunnelPort returns the UDP port of tunnels.
func (c Config) tunnelPort() uint16 { return c.Port + 1 }
