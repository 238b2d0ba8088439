package testbed

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// Outer addresses of frames between the host under test and B.
var (
	ToB   = translate.Outer{Src: SelfAddr, Dst: AddrB}
	FromB = ToB.Reversed()
)

// Rig combines an in-memory kernel with the switch of the host under test.
type Rig struct {
	T         testing.TB
	Kernel    *odptest.Kernel
	Conn      *odp.Conn // the test's own
	Forwarder *vswitch.Forwarder
	Switch    *vswitch.Switch
	Routes    overlaytest.Routes

	mu      sync.Mutex
	sockets []odp.Socket
	onSend  func()
}

// NewRig returns a Rig that has no switch until Start is called. It is valid until the test ends.
func NewRig(t *testing.T) *Rig {
	r := &Rig{T: t, Kernel: odptest.New()}
	var err error
	r.Conn, err = odp.Open(t.Context(), odp.Config{Dial: r.Kernel.Dial})
	r.check(err)
	return r
}

func (r *Rig) check(err error) {
	r.T.Helper()
	if err != nil {
		r.T.Fatal(err)
	}
}

// ODP returns the configuration that connects the datapath under test to the Rig's kernel.
func (r *Rig) ODP() odp.Config {
	return odp.Config{Dial: r.Dial, Timeout: 200 * time.Millisecond, ReceiveBuffer: 64 << 10}
}

// Datapath is a datapath under test.
type Datapath interface {
	AddPort(ctx context.Context, device string) error
	Run(ctx context.Context) error
}

// Start creates a switch with the given overlays, followed by a fake sleeve. It attaches the
// devices "a" and "b" to the datapath, and runs the datapath until stop is called.
func (r *Rig) Start(d Datapath, overlays ...overlay.Overlay) (stop func()) {
	var err error
	sleeve := answering{overlaytest.NewNetwork().Overlay(Self, "sleeve")}
	r.Switch, err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: Self, Forwarder: r.Forwarder, Overlays: append(overlays, sleeve)})
	r.check(err)
	r.check(d.AddPort(r.T.Context(), "a"))
	r.check(d.AddPort(r.T.Context(), "b"))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- d.Run(ctx) }()
	synctest.Wait()
	return sync.OnceFunc(func() {
		cancel()
		r.check(<-done)
	})
}

// Mesh sets the routes and connects peer B.
func (r *Rig) Mesh() (toB *vswitch.Bundle) {
	r.SetRoutes()
	return r.Connect(NameB, AddrB, "fastdp sleeve")
}

// SetRoutes gives the forwarder the routes of this package.
func (r *Rig) SetRoutes() {
	r.Routes = Routes()
	r.Forwarder.SetRoutes(r.Routes)
}

// Connect connects a peer with the overlays that it offers.
func (r *Rig) Connect(name peer.Name, at netip.Addr, offer string) *vswitch.Bundle {
	b, err := r.Switch.Prepare(Params(name, AddrPort(at), offer), func(byte, []byte) error { return nil }, func(overlay.Event) {})
	r.check(err)
	b.Confirm()
	r.T.Cleanup(b.Close)
	r.Settle()
	return b
}

// Params returns the parameters of a connection that the host under test has dialled.
func Params(name peer.Name, at netip.AddrPort, offer string) overlay.Params {
	return overlay.Params{
		Self: Self, Remote: name, Local: AddrPort(SelfAddr), RemoteAddr: at, Outbound: true,
		ConnUID: uint64(name), Features: map[string]string{vswitch.FeatureKey: offer},
	}
}

// Dial opens a socket that the test can close or watch.
func (r *Rig) Dial(o odp.SocketOptions) (odp.Socket, error) {
	if o.Protocol == odp.ProtocolRoute {
		return nil, errors.ErrUnsupported // the kernel in memory has no devices
	}
	s, err := r.Kernel.Dial(o)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	watched := &watchedSocket{s, r}
	r.sockets = append(r.sockets, watched)
	return watched, nil
}

// Sockets returns the sockets that were opened.
func (r *Rig) Sockets() []odp.Socket {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sockets
}

// OnSend arranges for f to be called once, before the next request is sent.
func (r *Rig) OnSend(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.onSend = f
}

type watchedSocket struct {
	odp.Socket
	r *Rig
}

func (s *watchedSocket) Send(b []byte) error {
	s.r.mu.Lock()
	f := s.r.onSend
	s.r.onSend = nil
	s.r.mu.Unlock()
	if f != nil {
		f()
	}
	return s.Socket.Send(b)
}

// Settle waits for pending work to finish, without advancing the clock as far as the next sweep.
func (r *Rig) Settle() {
	synctest.Wait()
	time.Sleep(10 * time.Millisecond)
	synctest.Wait()
}

// Index returns the index of the datapath.
func (r *Rig) Index() odp.Index {
	r.T.Helper()
	d, err := r.Conn.Datapath(r.T.Context(), "datapath")
	r.check(err)
	return d.Index
}

// Number returns the number of a port.
func (r *Rig) Number(device string) uint32 {
	r.T.Helper()
	v, err := r.Conn.Vport(r.T.Context(), device)
	r.check(err)
	return v.Number
}

// UpcallPIDs returns the upcall sockets of a port.
func (r *Rig) UpcallPIDs(device string) []uint32 {
	r.T.Helper()
	v, err := r.Conn.Vport(r.T.Context(), device)
	r.check(err)
	return v.UpcallPIDs
}

// Flows returns the flows in the kernel.
func (r *Rig) Flows() map[translate.FlowKey][]translate.Action {
	r.T.Helper()
	out := map[translate.FlowKey][]translate.Action{}
	for f, err := range r.Conn.Flows(r.T.Context(), r.Index(), odp.DumpOptions{}) {
		r.check(err)
		k, ok := translate.ParseFlow(f.Match, f.UFID)
		if out[k], _ = translate.ParseActions(f.Actions); !ok {
			r.T.Fatalf("not a flow of ours: %v", f)
		}
	}
	return out
}

// Miss injects a frame from a local port that matches no flow.
func (r *Rig) Miss(device string, dst, src overlay.MAC) (delivered bool) {
	return r.MissAt(r.Index(), r.Number(device), dst, src)
}

// MissAt is like Miss for a port of a datapath.
func (r *Rig) MissAt(dp odp.Index, port uint32, dst, src overlay.MAC) (delivered bool) {
	return r.Kernel.Miss(dp, port, Frame(dst, src), odptest.Key(odp.InPort(port), odp.Ethernet{Src: odp.MAC(src), Dst: odp.MAC(dst)}, odp.EtherType(0x88b5)))
}

// MissFromB injects a frame from B that matches no flow, and waits until it has been handled.
// Tunnels have their own handlers, so it first waits for earlier frames to preserve the order.
func (r *Rig) MissFromB(v translate.VNI, dst, src overlay.MAC) {
	r.T.Helper()
	synctest.Wait()
	port := r.Number("vxlan-6784")
	key := odptest.Key(odp.InPort(port), odp.Tunnel{ID: uint64(v), Src: FromB.Src, Dst: FromB.Dst, TTL: 64, SrcPort: 5, DstPort: 6784},
		odp.Ethernet{Src: odp.MAC(src), Dst: odp.MAC(dst)}, odp.EtherType(0x88b5))
	if !r.Kernel.Miss(r.Index(), port, Frame(dst, src), key) {
		r.T.Fatal("the upcall was not delivered")
	}
	synctest.Wait()
}

// Proto is the protocol of a Frame, which flows for broadcasts match.
var Proto = translate.Proto{Set: true, Type: 0x88b5}

// Frame returns a short frame.
func Frame(dst, src overlay.MAC) []byte {
	b := append(append([]byte(nil), dst[:]...), src[:]...)
	b = binary.BigEndian.AppendUint16(b, 0x88b5)
	return append(b, make([]byte, 46)...)
}

// Executed returns the actions of each executed packet from index *seen on, and advances *seen past
// those packets.
func (r *Rig) Executed(seen *int) (out [][]translate.Action) {
	r.T.Helper()
	all := r.Kernel.Executed()
	for _, p := range all[*seen:] {
		list, err := p.Actions.Actions()
		r.check(err)
		actions, ok := translate.ParseActions(list)
		if !ok {
			r.T.Fatalf("not actions of ours: %v", list)
		}
		out = append(out, actions)
	}
	*seen = len(all)
	return out
}

// ToTunnel returns the action that sends a frame to B.
func (r *Rig) ToTunnel(v translate.VNI) translate.Action {
	return translate.Action{Kind: translate.OutputTunnel, Port: r.Number("vxlan-6784"), VNI: v, Outer: ToB}
}

// ToPort returns the action that sends a frame to a local port.
func ToPort(port uint32) translate.Action {
	return translate.Action{Kind: translate.Output, Port: port}
}
