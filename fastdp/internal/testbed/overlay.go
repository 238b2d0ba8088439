package testbed

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TunnelOwner is a datapath whose links a test replaces.
type TunnelOwner interface {
	Translator() *translate.Translator
	AcquireTunnel(udp uint16)
	ReleaseTunnel(udp uint16)
	Changed(vswitch.Change)
	Keeper() *keeper.Keeper
}

// Tunnels is an overlay whose links are tunnels of a datapath and nothing else: they run no protocol, and are
// established at once.
type Tunnels struct{ Owner TunnelOwner }

// Name implements [overlay.Overlay].
func (o Tunnels) Name() string { return "fastdp" }

// Prepare implements [overlay.Overlay].
func (o Tunnels) Prepare(p overlay.Params) (overlay.Link, error) {
	outer, udp := translate.Outer{Src: p.Local.Addr(), Dst: p.RemoteAddr.Addr()}, p.RemoteAddr.Port()+1
	o.Owner.AcquireTunnel(udp)
	return &tunnelLink{o.Owner, p.Report, &translate.Tunnel{
		Owner: &o.Owner.Translator().Tunnels, Remote: p.Remote, ConnUID: p.ConnUID, Outer: outer, UDP: udp,
		Receive: func([]byte) {}, Wake: func() {},
	}}, nil
}

type tunnelLink struct {
	owner  TunnelOwner
	report func(overlay.Event)
	tunnel *translate.Tunnel
}

var (
	_ translate.TunnelLink = (*tunnelLink)(nil)
	_ overlay.DatapathLink = (*tunnelLink)(nil)
)

func (l *tunnelLink) Tunnel() *translate.Tunnel { return l.tunnel }

func (l *tunnelLink) Confirm() {
	l.owner.Translator().Tunnels.Add(l.tunnel)
	l.tunnel.Established.Store(true)
	l.report(overlay.Event{Kind: overlay.Established})
	l.owner.Keeper().LinkChanged()
	l.owner.Changed(vswitch.Change{})
}

func (l *tunnelLink) Close() {
	l.owner.ReleaseTunnel(l.tunnel.UDP)
	l.owner.Translator().Tunnels.Remove(l.tunnel)
	l.owner.Keeper().LinkChanged()
	l.owner.Changed(vswitch.Change{})
}

func (l *tunnelLink) Send([]overlay.Frame)     {}
func (l *tunnelLink) UnicastOnly() bool        { return false }
func (l *tunnelLink) VerifiesEncryption() bool { return false }
func (l *tunnelLink) SetReceiveOnly()          {}
func (l *tunnelLink) Wake()                    {}
func (l *tunnelLink) Control(byte, []byte)     {}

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

// answering wraps an overlay whose peers do not exist. Its link is established at once if the peer offers no
// other overlay, and otherwise never.
type answering struct{ overlay.Overlay }

func (o answering) Prepare(p overlay.Params) (overlay.Link, error) {
	l, err := o.Overlay.Prepare(p)
	if err != nil || p.Features[vswitch.FeatureKey] != o.Name() {
		return l, err
	}
	return &answeringLink{l, p.Report}, nil
}

type answeringLink struct {
	overlay.Link
	report func(overlay.Event)
}

func (l *answeringLink) Confirm() {
	l.Link.Confirm()
	l.report(overlay.Event{Kind: overlay.Established})
}
