package link

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/base/usedkeys"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// ErrNoAddress is wrapped by the error from Prepare if the peer's address is unknown or cannot be
// reached through the socket.
var ErrNoAddress = errors.New("no usable address for the peer")

// defaultPathMTU is Ethernet's MTU in bytes. Links assume it while the kernel cannot report a path
// MTU.
const defaultPathMTU = 1500

// Writer sends datagrams. It is safe for concurrent use.
type Writer interface {
	WriteBatch(msgs []udp.Message) (int, error)
}

// Socket is an additional socket that a link opens for itself. It has one receive queue.
type Socket interface {
	Writer
	Reader
	Close() error
}

// Conn is the part of a socket that links use. It is safe for concurrent use.
type Conn interface {
	Writer
	PathMTU(remote netip.Addr) (int, error)
	LocalAddr() netip.AddrPort
}

// Local holds the socket and the host information that all links of both protocols share.
type Local struct {
	Self peer.Name
	Conn Conn
	Log  *slog.Logger
	Run  lifecycle.Run // tracks the Run call of the overlay that reads the socket

	Pacer *Pacer // nil unless the uplink has a rate

	ReadsClass bool                     // the socket reports the traffic class of received datagrams
	Offloads   func() map[string]string // returns the state of each offload; may be nil
	SendSingly func(remote netip.Addr)  // temporarily disables UDP GSO to an address; nil if GSO is not in use
	Uplinks    func() []netip.Addr      // the addresses of this host on the underlay; may be nil
	ViaOverlay func(netip.Addr) bool    // whether the route to an address leads into the overlay; may be nil
	VPN        func(netip.Addr) string  // the VPN device on the route to an address, or ""; may be nil

	// These functions are used for hole punching. Both may be nil.
	WriteTTL   func(m udp.Message, ttl int) error
	OpenSocket func() (Socket, error)

	usedKeys usedkeys.Set
}

// Check returns an error if p is not valid for a link.
func (l *Local) Check(p overlay.Params) error {
	switch {
	case p.Self != l.Self || !p.Remote.IsValid() || p.Remote == p.Self:
		return fmt.Errorf("sleeve: link from %s to %s: %w", p.Self, p.Remote, peer.ErrInvalidName)
	case p.SendControl == nil || p.Report == nil || p.Receive == nil:
		return errors.New("sleeve: link parameters lack SendControl, Report or Receive")
	}
	if p.Outbound {
		remote, local := p.RemoteAddr.Addr().Unmap(), l.Conn.LocalAddr().Addr()
		if !p.RemoteAddr.IsValid() || p.RemoteAddr.Port() == 0 {
			return fmt.Errorf("sleeve: %w: %s", ErrNoAddress, p.RemoteAddr)
		}
		if remote.Is6() && local.Is4() {
			return fmt.Errorf("sleeve: %w: %s is IPv6, the socket is IPv4", ErrNoAddress, remote)
		}
	}
	return nil
}

// ClaimKey records that a link will encrypt with a key, which may be nil. It fails if a recent link has
// used the same key stream. The stream argument must contain everything besides the key that determines
// the link's key stream.
func (l *Local) ClaimKey(key *[32]byte, stream string) error {
	if key != nil && !l.usedKeys.Add(key[:], stream) {
		return errors.New("sleeve: Params.Key was used for an earlier link, so nonces would repeat; " +
			"get a new key for each connection, or use Overlay.Connect")
	}
	return nil
}

// PathMTU returns the path MTU to a remote address. If the kernel cannot report it, known is false
// and mtu is defaultPathMTU. The caller must not lower a link's MTU to that default, because the
// route may be missing only briefly. Links probe the path in either case.
func (l *Local) PathMTU(remote netip.Addr) (mtu int, known bool) {
	mtu, err := l.Conn.PathMTU(remote)
	if err != nil {
		l.Log.Debug("path MTU unknown", "addr", remote, "err", err)
		return defaultPathMTU, false
	}
	return mtu, true
}

// ReportOffloads calls Offloads. It returns nil if Offloads is nil.
func (l *Local) ReportOffloads() map[string]string {
	if l.Offloads == nil {
		return nil
	}
	return l.Offloads()
}
