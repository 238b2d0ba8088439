package nattest

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// kernelOverlay presents the links of another overlay as kernel tunnels. It fails the test if a
// tunnel delivers an envelope, because a real kernel would flood it to the containers.
type kernelOverlay struct {
	overlay.Overlay
	c *cluster
}

func (kernelOverlay) Name() string { return "kernel" }

func (o kernelOverlay) Prepare(p overlay.Params) (overlay.Link, error) {
	receive := p.Receive
	p.Receive = func(frames []overlay.Frame) {
		if slices.ContainsFunc(frames, func(f overlay.Frame) bool { return bytes.HasPrefix(f.Data, []byte("\x02OWSE\x01")) }) {
			o.c.t.Error("an envelope has entered a kernel tunnel")
		}
		receive(frames)
	}
	l, err := o.Overlay.Prepare(p)
	return kernelLink{l, o.c}, err
}

type kernelLink struct {
	overlay.Link
	c *cluster
}

var _ overlay.DatapathLink = kernelLink{}

func (kernelLink) VerifiesEncryption() bool    { return false }
func (kernelLink) SetReceiveOnly()             {}
func (kernelLink) Carries(_, _ peer.Name) bool { return true }
func (l kernelLink) UnicastOnly() bool         { return !l.c.bypass }

// Wake wakes the sleeve link that stands in for the tunnel.
func (l kernelLink) Wake() { l.Link.(waker).Wake() }

type waker interface{ Wake() }

// joinByTunnel is like join, but waits until the peer has a kernel tunnel to the hub.
func (c *cluster) joinByTunnel(h *Host, options ...func(*mesh.Config)) *member {
	c.kernel = true
	m := c.join(h, options...)
	c.kernel = false
	within(c.t, 5*time.Second, "tunnel", func() bool {
		best := m.path(c.hub).Best
		return best.Overlay == "kernel" && best.Works
	})
	time.Sleep(time.Second) // for the routes
	return m
}

func (m *member) path(to *member) vswitch.PathStatus { return m.sw.Forwarder().Path(to.name) }

// sendInKernel reports traffic to another peer, as a datapath does for frames that bypass the switch.
func (m *member) sendInKernel(to *member) {
	mac := overlay.MAC(to.name.Bytes())
	m.sw.Forwarder().LearnRemote(time.Now(), mac, to.name)
	m.sw.Forwarder().NoteSent(mac, 1)
}

func TestKernelRelay(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		plaintext, oneTunnel bool
		fullMesh             int
	}{
		"two tunnels": {},
		"one tunnel":  {oneTunnel: true},
		"no password": {plaintext: true},
		"sparse":      {fullMesh: 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				if tc.plaintext {
					c.password = ""
				}
				size := func(c *mesh.Config) { c.FullMesh = tc.fullMesh }
				joinSecond := c.joinByTunnel
				if tc.oneTunnel {
					joinSecond = c.join
				}
				a, b := c.joinByTunnel(c.behind(Behaviour{}), size), joinSecond(c.behind(Behaviour{}), size)
				require.Equal(t, tc.fullMesh != 0, a.router.Status().Sparse)
				requireTunnel := func() {
					t.Helper()
					require.Equal(t, vswitch.Path{Kind: "relay", Overlay: "kernel", Via: c.hub.name, Works: true}, a.path(b).Best)
					require.True(t, a.path(b).RelayCanRead && b.path(a).RelayCanRead)
					require.False(t, a.session(b).EndToEnd || b.session(a).EndToEnd)
				}

				c.shapeDirect(always(-1))
				p := c.ping(a, b, 50*time.Millisecond)
				time.Sleep(5 * time.Second)
				requireTunnel()
				require.Contains(t, a.session(b).Reason, "no answer from")

				c.Shape(nil)
				p.requireDirect(10 * time.Second)
				require.False(t, a.path(b).RelayCanRead || b.path(a).RelayCanRead)
				p.requireNoLoss()
				p.detach()

				p = c.ping(a, b, 10*time.Millisecond)
				c.shapeDirect(always(-1))
				time.Sleep(3 * time.Second)
				requireTunnel()
				require.Less(t, p.sent.Load()-p.answered.Load(), int64(90), "lost packets, at 100 per second")
				c.Shape(nil)
				p.requireDirect(10 * time.Second)
			})
		})
	}
}

// Traffic in one direction opens a path although no frame crosses a switch. A path into a VPN is
// refused, because nobody would notice if that VPN ran over the overlay.
func TestTrafficThatBypassesTheSwitch(t *testing.T) {
	t.Parallel()
	for name, vpn := range map[string]netip.Prefix{"same LAN": {}, "VPN": netip.MustParsePrefix("192.168.0.0/16")} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				c.bypass, c.vpn = true, vpn
				lan := c.Internet.AddNAT("192.168.1.0", Behaviour{Symmetric: true})
				a, b := c.joinByTunnel(lan.AddHost(HostConfig{})), c.joinByTunnel(lan.AddHost(HostConfig{}))
				require.Empty(t, a.sw.Sessions())
				a.sendInKernel(b)
				time.Sleep(4 * time.Second)
				if s := a.session(b); vpn.IsValid() {
					require.False(t, s.Direct)
					require.Contains(t, s.Reason, "VPN")
				} else {
					require.True(t, s.Direct)
					require.Equal(t, b.Addrs()[0], s.Link.Remote.Addr())
				}
			})
		})
	}
}
