package core

import (
	"cmp"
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
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures the core. Features have configurations of their own. The public type
// daemon.Config documents the fields and their defaults, under the same names.
type Config struct {
	Version  string
	Handover *os.File // as in node.Config

	protection.Admission
	AllowTCPControl    bool
	AllowWorkloadPeers bool

	Name     peer.Name
	Identity string
	Nickname string

	Host           netip.Addr
	Port           uint16
	Advertise      netip.AddrPort
	Peers          []string
	Resume         bool
	ClusterID      string                                // as mesh.Config.Cluster
	Admit          func(mesh.Peer, netip.AddrPort) error // as in mesh.Config
	LaunchID       string
	Password       []byte
	MorePasswords  [][]byte
	TrustedSubnets []netip.Prefix
	ConnLimit      int
	FullMesh       int
	NoDiscovery    bool
	PortMapping    bool
	Leaf           bool
	Ephemeral      bool
	UplinkRate     int64
	PreferNear     bool
	MinProtocol    int

	Mode                           hostnet.Mode
	Bridge                         string
	MTU                            int
	Overlays                       []string
	Shortcut                       string
	NoTAP                          bool
	NoMulticastSnooping            bool
	MaxPortMACs                    int
	RAGuard, NoRAGuard, SpoofGuard bool
	NoBackstop                     bool
	Expose                         bool
	NoMasquerade                   bool
	NoRoutes                       bool
	NoMasqueradeLocal              bool

	Range                  netip.Prefix
	AllowOverlap           bool
	DefaultSubnet          netip.Prefix
	IPv6                   bool
	Range6, DefaultSubnet6 netip.Prefix
	IPv6First              bool
	Bootstrap              ipam.Bootstrap
	ReclaimAfter           time.Duration
	Grace                  time.Duration

	NoDNS             bool
	DNSDomain         string
	DNSListen         string
	DNSTTL            time.Duration
	DNSForwardTimeout time.Duration
	DNSCacheSize      int
	ResolvConf        string
	DNSAllow          []netip.Prefix
	MinAnswerLifetime time.Duration

	HTTPAddr string
	DBPrefix string
	Log      *slog.Logger

	// Unrestricted comes from the configuration of the Kubernetes feature; see node.Settings.
	Unrestricted bool

	// DockerBridge and AllowDockerBridge come from the configuration of the Docker feature; see hostnet.Config.
	DockerBridge      string
	AllowDockerBridge bool

	// Supervised is as in nodeext.Options. This field has no counterpart in daemon.Config.
	Supervised bool

	// Gaps lists the protection that the flags and the environment ask for in vain. The daemon logs
	// and reports it. This field has no counterpart in daemon.Config.
	Gaps []api.ProtectionGap
	// PasswordSlips may explain a missing password. This field has no counterpart in daemon.Config.
	PasswordSlips []protection.Slip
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
	c.Port = cmp.Or(c.Port, defaultPort)
	c.Bridge = cmp.Or(c.Bridge, hostnet.DefaultBridge)
	c.DefaultSubnet = cmp.Or(c.DefaultSubnet, c.Range)
	c.DNSDomain = cmp.Or(c.DNSDomain, "weave.local.")
	c.DNSTTL = cmp.Or(c.DNSTTL, time.Second)
	c.Grace = cmp.Or(c.Grace, defaultGrace)
	c.IPv6 = c.IPv6 || c.Range6.IsValid()
	c.Host = cmp.Or(c.Host, netip.IPv4Unspecified())
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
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
		return fmt.Errorf("--weave-bridge: names that start with %s are reserved for the daemon's other devices", devicePrefix)
	case c.MTU != 0 && c.MTU < minMTU || c.MTU > maxMTU:
		return fmt.Errorf("--mtu: MTU %d is not between %d and %d", c.MTU, minMTU, maxMTU)
	case c.Port == math.MaxUint16:
		return errors.New("--port must be below 65535, because kernel tunnels use the next port")
	case c.Mode != "" && !slices.Contains(ModeNames, string(c.Mode)):
		return fmt.Errorf("--mode: unknown value %q (valid: %s)", c.Mode, strings.Join(ModeNames, ", "))
	case c.Host.IsMulticast():
		return fmt.Errorf("--host: %s is a multicast address", c.Host)
	case c.MinProtocol < 0 || c.MinProtocol > maxProtocol:
		return fmt.Errorf("--min-protocol-version: %d is not between 1 and %d", c.MinProtocol, maxProtocol)
	case c.Grace < 0:
		return errors.New("--ipalloc-grace must not be negative")
	case c.ReclaimAfter > 0 && c.ReclaimAfter < minReclaim:
		return fmt.Errorf("--ipalloc-reclaim-after: %s is below the minimum of %s", c.ReclaimAfter, minReclaim)
	case c.DNSForwardTimeout < 0:
		return errors.New("--dns-fallback-timeout must not be negative")
	case c.MinAnswerLifetime < 0 || c.MinAnswerLifetime > 365*24*time.Hour:
		return errors.New("--min-answer-lifetime must be between 0 and 8760h")
	case c.Expose && !c.Range.IsValid() && !c.IPv6:
		return errors.New("--expose needs --ipalloc-range, from which the host's overlay address is allocated")
	case !c.Range.IsValid() && c.DefaultSubnet.IsValid():
		return errors.New("--ipalloc-default-subnet needs --ipalloc-range")
	case c.Range.IsValid() && !c.DefaultSubnet.Overlaps(c.Range):
		return fmt.Errorf("--ipalloc-default-subnet: %s is not in --ipalloc-range %s", c.DefaultSubnet, c.Range)
	}
	return cmp.Or(checkShortcut(c.Shortcut), c.validateIPv6(), c.validateControl())
}

// Passwords returns all passwords, beginning with the password for dialling.
func (c Config) Passwords() [][]byte {
	if len(c.Password) == 0 {
		return nil
	}
	return append([][]byte{c.Password}, c.MorePasswords...)
}

// Files returns the location of the daemon's files.
func (c Config) Files() nodeext.Prefix { return nodeext.Prefix(c.DBPrefix) }

// HasStore reports whether an allocator has run with these files.
func (c Config) HasStore() bool {
	exists, _ := c.Files().HasAllocations()
	return exists
}
