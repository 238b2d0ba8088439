package mesh

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// DefaultPort is the TCP port of a zero Config.
	DefaultPort = 6783
	// DefaultConnLimit is the connection limit of a zero Config.
	DefaultConnLimit = 200

	defaultGossipInterval = 30 * time.Second
)

// Config configures a [Router]. New copies it.
type Config struct {
	// Name is the name of this peer. Required.
	Name peer.Name
	// UID identifies this run of the peer. Zero means a random one.
	UID peer.UID
	// ShortID is the short ID to claim first: that of the previous run, so that kernel flows with it stay valid. Zero means a
	// random one. [Router.Status] has the current one.
	ShortID peer.ShortID
	// Nickname is shown to people, for example the host name. It may be empty.
	Nickname string
	// Listen is the address and TCP port to listen on. A specific address is also the source of outgoing connections. Port
	// 0 selects a free one. The unspecified address, such as [::], means all addresses. The zero AddrPort means not to listen; for
	// sleeve.Listen it means all addresses.
	Listen netip.AddrPort
	// Listener is used instead of a new one, for programs that need to know early whether the port is free. Run closes it. Listen
	// defaults to its address.
	Listener net.Listener
	// Password is the secret of the mesh. Empty means that connections are not encrypted.
	Password []byte
	// Targets are the peers to connect to from the start, as "host" or "host:port". See [Router.Connect], and
	// [CheckTarget].
	Targets []string
	// DefaultPort is for targets without a port, and for peers known by their address only. Zero means 6783.
	DefaultPort uint16
	// ConnLimit is how many connections this peer has, if possible. Zero means 200; a negative value means no limit. New
	// connections are accepted even so, and another one is closed that the mesh can do without. In a larger mesh, a peer
	// dials others only up to a third of the limit, at least four, so that there is room for inbound connections. Less than 3
	// means 3. If the mesh needs all connections, as at the centre of a star, new ones are accepted up to twice the limit, or
	// up to 64 more if that is larger.
	ConnLimit int
	// NoDiscovery restricts outgoing connections to targets. Otherwise the peer also dials peers that it learns of.
	NoDiscovery bool
	// TrustedSubnets are networks in which the data plane needs no encryption, if both ends agree.
	TrustedSubnets []netip.Prefix
	// MinProtocol is the lowest accepted version of the protocol. Zero means 1. With 2, a man in the middle cannot force a
	// handshake in the clear; all peers of Weave Net since 1.1 support it.
	MinProtocol int
	// GossipInterval is how often each channel's full state goes to some neighbours. Zero means 30 s.
	GossipInterval time.Duration
	// NoDeltas turns off the extensions between peers of this package, for tests and measurements of the protocol of Weave Net.
	NoDeltas bool
	// Switch is the data plane. Nil means none: connections count as established at once. Peers of Weave Net close connections to
	// such a peer after a minute.
	Switch *overlay.Switch
	// Network opens connections. Nil means TCP.
	Network Network
	// Log receives what an operator should know. Nil discards it.
	Log *slog.Logger
}

// withDefaults returns a copy with defaults in place of zero values.
func (c Config) withDefaults() Config {
	c.Targets, c.TrustedSubnets = slices.Clone(c.Targets), slices.Clone(c.TrustedSubnets)
	c.Password = slices.Clone(c.Password)
	if c.UID == 0 {
		c.UID = peer.NewUID()
	}
	if c.ShortID == 0 {
		c.ShortID = peer.RandomShortID()
	}
	if c.Listener != nil && !c.Listen.IsValid() {
		c.Listen = transport.AddrPortOf(c.Listener.Addr())
	}
	if c.DefaultPort == 0 {
		c.DefaultPort = DefaultPort
	}
	if c.ConnLimit == 0 {
		c.ConnLimit = DefaultConnLimit
	}
	if c.ConnLimit > 0 {
		c.ConnLimit = max(c.ConnLimit, dial.MinConnLimit)
	}
	if c.MinProtocol == 0 {
		c.MinProtocol = 1
	}
	if c.GossipInterval == 0 {
		c.GossipInterval = defaultGossipInterval
	}
	if c.Network == nil {
		c.Network = tcpNetwork{}
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c *Config) validate() error {
	var errs []error
	if !c.Name.IsValid() {
		errs = append(errs, c.checkName())
	}
	if c.Switch != nil && c.Name.IsValid() && c.Switch.Forwarder().Self() != c.Name {
		errs = append(errs, fmt.Errorf("Config.Switch is that of peer %s, not of %s", c.Switch.Forwarder().Self(), c.Name))
	}
	if c.ShortID > peer.MaxShortID {
		errs = append(errs, fmt.Errorf("%w %d", peer.ErrInvalidShortID, c.ShortID))
	}
	if len(c.Nickname) > topology.MaxNickname {
		errs = append(errs, fmt.Errorf("nickname of %d bytes, at most %d", len(c.Nickname), topology.MaxNickname))
	}
	if c.MinProtocol < 1 || c.MinProtocol > wire.MaxVersion {
		errs = append(errs, fmt.Errorf("minimum protocol version %d, want 1 to %d", c.MinProtocol, wire.MaxVersion))
	}
	if c.GossipInterval < 0 {
		errs = append(errs, fmt.Errorf("Config.GossipInterval must not be negative: %s", c.GossipInterval))
	}
	for _, subnet := range c.TrustedSubnets {
		if !subnet.IsValid() {
			errs = append(errs, errors.New("invalid trusted subnet"))
		}
	}
	for _, t := range c.Targets {
		if err := CheckTarget(t); err != nil {
			errs = append(errs, err)
		}
	}
	if err := reason.Join(errs); err != nil {
		return fmt.Errorf("mesh: %w", err)
	}
	return nil
}

// checkName returns an error for an invalid name.
func (c *Config) checkName() error {
	if c.Name == 0 {
		return fmt.Errorf("Config.Name is required: %w", peer.ErrInvalidName)
	}
	return fmt.Errorf("Config.Name: %w: %#x has more than 48 bits", peer.ErrInvalidName, uint64(c.Name))
}

// trusts reports whether an address lies in a trusted subnet.
func (c *Config) trusts(a netip.Addr) bool {
	return slices.ContainsFunc(c.TrustedSubnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// CheckTarget returns an error if text is no valid target for [Config] or [Router.Connect]: "host" or "host:port", where host
// is a name, an IPv4 address, or an IPv6 address, in brackets if a port follows. Names are not resolved.
func CheckTarget(text string) error {
	return dial.CheckTarget(text)
}
