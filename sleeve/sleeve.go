package sleeve

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/format/bitrate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/link"
	v1 "github.com/overweave/overweave/sleeve/internal/v1"
	v2 "github.com/overweave/overweave/sleeve/internal/v2"
)

// Name is "sleeve", the handshake name of the overlay that Weave Net 2.8 supports.
const Name = v1.Name

// ErrNoAddress is wrapped by the error from Prepare if the peer's address is unknown or cannot be
// reached through the socket.
var ErrNoAddress = link.ErrNoAddress

// Uplinks provides the addresses of a host that has several uplinks. It must be safe for concurrent use.
//
// A value may also implement [RoutedUplinks] and [VPNUplinks].
type Uplinks interface {
	// Addrs returns the host's addresses on the underlay network, without any address on the overlay
	// itself. It is called many times a second during an outage, so it should cache its result. The
	// caller does not modify the slice.
	Addrs() []netip.Addr
}

// RoutedUplinks are Uplinks that know which destinations the host routes into the overlay network. Only
// a host with a kernel datapath needs them, because a switch drops packets that loop by itself.
type RoutedUplinks interface {
	Uplinks
	// ViaOverlay reports whether the route to an address leads into the overlay network. Links do not
	// probe such addresses.
	ViaOverlay(netip.Addr) bool
}

// VPNUplinks are Uplinks that know which destinations the host routes through a VPN.
type VPNUplinks interface {
	Uplinks
	// VPN returns the name of the VPN device on the route to an address, or "". Before a link moves to
	// such an address, it verifies that the VPN does not itself run over the overlay.
	VPN(netip.Addr) string
}

// Config configures an Overlay.
type Config struct {
	// Self is the name of this peer. Required.
	Self peer.Name
	// Socket sends and receives the datagrams. Required. [Overlay.Run] closes it.
	Socket Conn
	// Uplinks lists this host's addresses. When the path to a peer fails, an encrypted link tries these
	// addresses and the peer's, and moves to a pair that works. If Uplinks is nil, links try only the
	// source address that the routing table selects. The addresses are also candidates for direct paths
	// to peers that have no connection to this host.
	Uplinks Uplinks
	// UplinkRate, if not zero, limits what the overlay sends to all peers together, in bits per second.
	// It must be between 32 kbit/s and 10 Gbit/s, and covers the outer Ethernet, IP and UDP headers.
	// Set it slightly below the rate of the uplink. The backlog then forms in a fair queue, where small
	// flows pass bulk flows, and not in the modem. Probes count towards the rate, but never wait.
	UplinkRate int64
	// Log receives path changes and debug messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// An Overlay carries the links of one peer over one UDP socket. It is safe for concurrent use.
//
// As an [overlay.Overlay], it uses the format "sleeve" of Weave Net 2.8. [Overlay.Overlays] and
// [Overlay.Connect] also provide the faster format "sleeve2".
type Overlay struct {
	// constant
	conn  Conn
	local *link.Local
	v1    *v1.Overlay
	v2    *v2.Overlay

	stopped chan struct{} // closed when Run returns
	guesses *ratelimit.Guesses

	short      atomic.Uint64
	unknown    atomic.Uint64
	readErrors atomic.Uint64
}

var _ overlay.PortedOverlay = (*Overlay)(nil)

// New validates c and returns an Overlay. It starts no goroutines.
func New(c Config) (*Overlay, error) {
	if !c.Self.IsValid() {
		return nil, fmt.Errorf("sleeve: Config.Self is required: %w", peer.ErrInvalidName)
	}
	if c.Socket == nil {
		return nil, errors.New("sleeve: Config.Socket is required")
	}
	if err := bitrate.Check(c.UplinkRate); err != nil {
		return nil, fmt.Errorf("sleeve: Config.UplinkRate: %w", err)
	}

	local := &link.Local{Self: c.Self, Conn: c.Socket, Log: c.Log}
	if c.UplinkRate != 0 {
		local.Pacer = link.NewPacer(c.UplinkRate)
	}
	if c.Uplinks != nil {
		local.Uplinks = c.Uplinks.Addrs
	}
	if routes, ok := c.Uplinks.(RoutedUplinks); ok {
		local.ViaOverlay = routes.ViaOverlay
	}
	if routes, ok := c.Uplinks.(VPNUplinks); ok {
		local.VPN = routes.VPN
	}
	if local.Log == nil {
		local.Log = slog.New(slog.DiscardHandler)
	}
	if socket, ok := c.Socket.(ClassConn); ok {
		local.ReadsClass = socket.ReadsClass()
	}
	if socket, ok := c.Socket.(offloadConn); ok {
		local.Offloads = socket.Offloads
	}
	if socket, ok := c.Socket.(*Socket); ok && socket.socket.Segments() {
		local.SendSingly = socket.socket.SendSingly
	}
	if socket, ok := c.Socket.(PunchConn); ok {
		local.WriteTTL = socket.WriteTTL
		local.OpenSocket = func() (link.Socket, error) {
			spare, err := socket.OpenSpare()
			return internalSocket(spare), err
		}
	}
	return &Overlay{
		conn: c.Socket, local: local, v1: v1.New(local), v2: v2.New(local),
		stopped: make(chan struct{}), guesses: new(ratelimit.Guesses),
	}, nil
}

// internalSocket unwraps a Socket, so that the internal packages can read it without blocking.
func internalSocket(c Conn) link.Socket {
	if s, ok := c.(*Socket); ok {
		return s.socket
	}
	return c
}

// Overlays returns the overlays that share the socket, in order of preference, for
// [vswitch.SwitchConfig]. The first is "sleeve2", which only Overweave peers support, and the
// second is o itself. [Overlay.Run] serves both.
func (o *Overlay) Overlays() []overlay.Overlay { return []overlay.Overlay{o.v2, o} }

// SetMappedAddrs announces the public addresses that a router forwards to the socket, as candidates for
// direct paths. It replaces the earlier addresses, and uses only the first two.
func (o *Overlay) SetMappedAddrs(addrs []netip.AddrPort) { o.v2.SetMapped(addrs) }

// Name implements [overlay.Overlay]; it returns the constant Name.
func (o *Overlay) Name() string { return Name }

// MeshPort implements [overlay.PortedOverlay]. It returns the socket's port, because peers send their
// datagrams to the port number that they dialled.
func (o *Overlay) MeshPort() uint16 { return o.conn.LocalAddr().Port() }

// Prepare implements [overlay.Overlay]. It is meant for the switch; without a mesh, use
// [Overlay.Connect]. The error wraps [ErrNoAddress] if the socket cannot reach the remote peer.
//
// WARNING: [overlay.Params.Key] must be new for every call. Prepare fails if the link would repeat the
// key stream of one of this Overlay's last 4,096 links, but it cannot detect a key from before a restart.
//
// The link of an outbound connection sends datagrams to the UDP port with the number of the dialled TCP
// port. The link of an inbound connection replies to the source of the datagrams that it receives.
//
// With [overlay.Params.FastFailover], a connection that has a sleeve2 link gets no sleeve link. Both
// would use the same UDP port, so the second link could only hide the failure of the first.
func (o *Overlay) Prepare(p overlay.Params) (overlay.Link, error) {
	if p.FastFailover && o.v2.Serves(p.ConnUID) {
		return nil, errors.New("sleeve: sleeve2 is used instead")
	}
	return o.v1.Prepare(p)
}

// Status is a snapshot of an Overlay. Each link reports its own status separately.
type Status struct {
	Local string `json:"local"` // address and port of the socket
	Links int    `json:"links"` // confirmed links of the overlay "sleeve"; links of "sleeve2" are not counted
	Short uint64 `json:"short"` // received datagrams that were too short to have a header
	// UnknownLink counts received datagrams that belong to no link.
	UnknownLink uint64 `json:"strangers"`
	ReadErrors  uint64 `json:"read_errors"` // failed reads from the socket
	// Offloads maps each socket offload to "in use" or to the reason why it is not. It is nil if
	// the socket has no offloads.
	Offloads map[string]string `json:"offloads,omitempty"`
}

// Status returns the state of the overlay.
func (o *Overlay) Status() Status {
	return Status{
		Local: o.conn.LocalAddr().String(), Links: o.v1.NumLinks(), Offloads: o.local.ReportOffloads(),
		Short: o.short.Load(), ReadErrors: o.readErrors.Load(), UnknownLink: o.unknown.Load(),
	}
}
