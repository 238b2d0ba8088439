package testbed

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// TunnelOwner is a datapath whose links a test replaces.
type TunnelOwner interface {
	Translator() *translate.Translator
	AcquireTunnel(udp uint16)
	ReleaseTunnel(udp uint16)
	Changed(overlay.Change)
}

// Tunnels is an overlay whose links are tunnels of a datapath and nothing else: they run no protocol.
type Tunnels struct{ Owner TunnelOwner }

// Name implements [overlay.Overlay].
func (o Tunnels) Name() string { return "fastdp" }

// Prepare implements [overlay.Overlay].
func (o Tunnels) Prepare(p overlay.Params) (overlay.Link, error) {
	outer, udp := translate.Outer{Src: p.Local.Addr(), Dst: p.RemoteAddr.Addr()}, p.RemoteAddr.Port()+1
	o.Owner.AcquireTunnel(udp)
	return &tunnelLink{o.Owner, &translate.Tunnel{
		Owner: &o.Owner.Translator().Tunnels, Remote: p.Remote, ConnUID: p.ConnUID, Outer: outer, UDP: udp,
		Receive: func([]byte) {}, Wake: func() {},
	}}, nil
}

type tunnelLink struct {
	owner  TunnelOwner
	tunnel *translate.Tunnel
}

var _ translate.TunnelLink = (*tunnelLink)(nil)

func (l *tunnelLink) Tunnel() *translate.Tunnel { return l.tunnel }

func (l *tunnelLink) Confirm() {
	l.owner.Translator().Tunnels.Add(l.tunnel)
	l.owner.Changed(overlay.Change{})
}

func (l *tunnelLink) Close() {
	l.owner.ReleaseTunnel(l.tunnel.UDP)
	l.owner.Translator().Tunnels.Remove(l.tunnel)
	l.owner.Changed(overlay.Change{})
}

func (l *tunnelLink) Send([]overlay.Frame) {}
func (l *tunnelLink) Control(byte, []byte) {}

func (l *tunnelLink) Carries(src, dst peer.Name) bool {
	_, ok := l.owner.Translator().VNI(src, dst)
	return ok
}

func (l *tunnelLink) Status() overlay.LinkStatus {
	return overlay.LinkStatus{
		Overlay: "fastdp", Remote: netip.AddrPortFrom(l.tunnel.Outer.Dst, l.tunnel.UDP),
		Sent: l.tunnel.Sent.Load(), Received: l.tunnel.Received.Load(),
	}
}
