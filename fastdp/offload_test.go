package fastdp

import (
	"encoding/binary"
	"errors"
	"github.com/overweave/overweave/fastdp/internal/driver"
	"github.com/overweave/overweave/mesh/vswitch"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/internal/v2"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// wrongChecksums is the bad result of a self-test.
const wrongChecksums = "tunnelled packets with checksum offload arrive with wrong checksums"

// fakeDevices stands for the network devices of a host. It answers tests as a peer would.
type fakeDevices struct {
	r    *bench
	fail error // of turning offloads off

	mu    sync.Mutex
	works bool // offloads do
	off   bool
	lies  map[uint64]bool // connections whose remotes say that all is spoiled
	sent  int
	carry [][]translate.Action // what the datapath would have done to each frame
}

func (d *fakeDevices) Offloads(string) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.off, nil
}

func (d *fakeDevices) SetOffloads(device string, on bool) error {
	require.Equal(d.r.T, "vxlan-6784", device)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.fail == nil {
		d.off = !on
	}
	return d.fail
}

func (d *fakeDevices) Send(device string, f netdev.Frame) error {
	require.Equal(d.r.T, "datapath", device)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sent++
	for flow, err := range d.r.Conn.Flows(d.r.T.Context(), d.r.Index(), odp.DumpOptions{}) {
		if err == nil && flow.UFID == driver.HostFlow {
			steps, _ := translate.ParseActions(flow.Actions)
			d.carry = append(d.carry, steps)
		}
	}
	for _, part := range testbed.Segment(f.Data, f.Segment, d.works || d.off) {
		p, ok := v2.ParseTest(part)
		require.True(d.r.T, ok)
		p.Kind, p.Right = v2.KindVerdict, v2.IsIntact(part) && !d.lies[p.ConnUID]
		d.r.arrive(p)
	}
	return nil
}

// arrive delivers a frame of fastdp2 over its link.
func (r *bench) arrive(p v2.Probe) { r.arriveFrame(p.ConnUID, p.AppendTo(nil, v2.MinProbe)) }

// arriveFrame delivers a frame without addresses over a link.
func (r *bench) arriveFrame(uid uint64, frame []byte) {
	l := r.translator.Tunnels.Connection(uid)
	if l == nil {
		return
	}
	port, from := r.Number("vxlan-6784"), l.Outer.Reversed()
	key := odptest.Key(odp.InPort(port), odp.Tunnel{ID: uint64(translate.NewVNI(testbed.ID(l.Remote), testbed.ID(testbed.Self))), Src: from.Src, Dst: from.Dst, TTL: 64, SrcPort: 5, DstPort: 6784},
		odp.Ethernet{}, odp.EtherType(0))
	require.True(r.T, r.Kernel.Miss(r.Index(), port, frame, key))
}

// upSocket is an rtnetlink socket of a kernel whose devices are all up.
type upSocket struct {
	odp.Socket
	answers [][]byte
}

func (s *upSocket) SetDeadline(time.Time) error { return nil }
func (s *upSocket) Port() uint32                { return 1 }
func (s *upSocket) Close() error                { return nil }

func (s *upSocket) Send(b []byte) error {
	seq := b[8:12]
	message := func(typ uint16, body []byte) {
		m := binary.NativeEndian.AppendUint32(nil, uint32(16+len(body)))
		m = binary.NativeEndian.AppendUint16(m, typ)
		m = append(append(append(m, 0, 0), seq...), 1, 0, 0, 0)
		s.answers = append(s.answers, append(m, body...))
	}
	device := make([]byte, 16)
	device[8] = 1                                  // IFF_UP
	message(16, device)                            // RTM_NEWLINK
	message(2, append(make([]byte, 4), b[:16]...)) // NLMSG_ERROR: none
	return nil
}

func (s *upSocket) Receive(bufs [][]byte, lengths []int) (int, error) {
	if len(s.answers) == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	lengths[0] = copy(bufs[0], s.answers[0])
	s.answers = s.answers[1:]
	return 1, nil
}

// tested runs a test with a link of fastdp2 to B whose probes are answered.
func tested(t *testing.T, devices *fakeDevices, test func(r *bench, b *vswitch.Bundle)) {
	withDevices(t, devices, func(*Config) {}, func(r *bench) {
		test(r, r.Connect(testbed.NameB, testbed.AddrB, "fastdp2 fastdp sleeve"))
	})
}

// withDevices runs a test with a datapath that has the fake devices, and whose probes are answered.
func withDevices(t *testing.T, devices *fakeDevices, configure func(*Config), test func(r *bench)) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		devices.r = r
		r.prepare = func(d *Datapath) { d.useDevices(devices) }
		r.start(func(c *Config) {
			configure(c)
			c.ODP.Dial = func(o odp.SocketOptions) (odp.Socket, error) {
				if o.Protocol == odp.ProtocolRoute {
					return &upSocket{}, nil
				}
				return r.Dial(o)
			}
		})
		r.Routes = testbed.Routes()
		r.Forwarder.SetRoutes(r.Routes)
		stop, done := make(chan struct{}), make(chan struct{})
		go r.answerProbes(stop, done)
		defer func() { close(stop); <-done }()
		test(r)
	})
}

// answerProbes answers the probes of links.
func (r *bench) answerProbes(stop, done chan struct{}) {
	defer close(done)
	for seen := 0; ; {
		select {
		case <-stop:
			return
		case <-time.After(10 * time.Millisecond):
		}
		all := r.Kernel.Executed()
		for _, x := range all[seen:] {
			if p, ok := v2.ParseProbe(x.Packet); ok && p.Kind == v2.KindProbe {
				p.Kind, p.Size = v2.KindAnswer, uint16(len(x.Packet))
				r.arrive(p)
			}
		}
		seen = len(all)
	}
}

func offloadsOf(b *vswitch.Bundle) string { return b.Status().Offloads[offloadName] }

func (r *bench) tunnelOffloads() string {
	for _, p := range r.Status().Ports {
		if p.Role == "tunnel" {
			return p.Offloads
		}
	}
	return ""
}

func TestOffloadsWork(t *testing.T) {
	devices := &fakeDevices{works: true}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		time.Sleep(5*time.Minute + 10*time.Second)
		require.Equal(t, "in use", offloadsOf(b))
		require.Equal(t, "in use", r.tunnelOffloads())
		require.EqualValues(t, 6, r.Status().Counts["offload_tests"])
		require.Equal(t, 6, devices.sent)
		for _, steps := range devices.carry {
			require.True(t, translate.SameActions([]translate.Action{r.ToTunnel(translate.NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameB)))}, steps))
		}
		require.Len(t, devices.carry, 6, "a flow carried each frame")
		require.Empty(t, r.consistent(), "and is gone")
	})
}

func TestOffloadsFail(t *testing.T) {
	devices := &fakeDevices{}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		require.Equal(t, "in use"+"; not tested yet", offloadsOf(b))
		time.Sleep(3 * time.Second)
		require.Equal(t, "off: "+wrongChecksums, offloadsOf(b))
		require.Equal(t, "off: "+wrongChecksums, r.tunnelOffloads())
		require.True(t, devices.off)
		time.Sleep(5 * time.Minute)
		require.EqualValues(t, 1, r.Status().Counts["offload_tests_failed"])
		require.EqualValues(t, 6, r.Status().Counts["offload_tests"])

		devices.off = false // by others, or it is another device
		r.offloads.Reconcile("vxlan-6784")
		require.True(t, devices.off)
		require.EqualValues(t, 1, r.Status().Counts["repairs"])

		time.Sleep(250 * time.Millisecond) // between two probes, so that no answer arrives during the restart
		r.stop()
		r.start(nil) // it is noticed what is so already
		require.Equal(t, "in use", r.tunnelOffloads())
		r.offloads.Reconcile("vxlan-6784")
		require.Equal(t, "off: "+netdev.ErrFoundOff.Error(), r.tunnelOffloads())
	})
}

// TestOffloadsFailAlways checks that a link is not used if turning offloads off does not help, or is not possible.
func TestOffloadsFailAlways(t *testing.T) {
	devices := &fakeDevices{fail: syscall.EPERM}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		time.Sleep(10 * time.Second)
		first := b.Statuses()[0]
		require.Equal(t, "in use; "+wrongChecksums+", and offloads cannot be turned off: operation not permitted", first.Offloads[offloadName])
		require.Contains(t, first.Reason, "operation not permitted")
		require.Equal(t, "sleeve", b.Status().Overlay)
	})
	devices = &fakeDevices{fail: errors.New("once")}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		r.offloads.Note("vxlan-6784", netdev.Off{Reason: netdev.ErrFoundOff})
		time.Sleep(10 * time.Second)
		require.Equal(t, "off: "+netdev.ErrFoundOff.Error()+"; "+wrongChecksums, b.Statuses()[0].Offloads[offloadName])
		require.EqualValues(t, 1, r.Status().Counts["offload_tests_failed"])
	})
	devices = &fakeDevices{works: true, lies: map[uint64]bool{uint64(testbed.NameB): true}}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		require.Eventually(t, func() bool { return devices.isOff() }, time.Minute, 10*time.Millisecond)
		time.Sleep(10 * time.Second)
		require.False(t, devices.isOff(), "it did not help")
		require.Equal(t, "in use", r.tunnelOffloads())
		require.Equal(t, "sleeve", b.Status().Overlay)
		require.Equal(t, wrongChecksums, b.Statuses()[0].Reason)
		time.Sleep(3 * time.Minute)
		require.False(t, devices.isOff())
		devices.mu.Lock()
		delete(devices.lies, uint64(testbed.NameB))
		devices.mu.Unlock()
		time.Sleep(time.Minute + 5*time.Second)
		require.Equal(t, nameV2, b.Status().Overlay, "it is used again when a test is passed")
	})
}

// TestOffloadsOneBadPeer checks that one failing peer among others does not turn offloads off for all.
func TestOffloadsOneBadPeer(t *testing.T) {
	labtest.Heavy(t)
	devices := &fakeDevices{works: true, lies: map[uint64]bool{uint64(testbed.NameC): true}}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		time.Sleep(time.Second)
		c := r.Connect(testbed.NameC, netip.MustParseAddr("10.0.0.3"), "fastdp2 fastdp sleeve")
		for range 300 {
			time.Sleep(time.Second)
			require.False(t, devices.isOff())
		}
		require.Equal(t, nameV2, b.Status().Overlay)
		require.Equal(t, "sleeve", c.Status().Overlay)
		require.Equal(t, wrongChecksums, c.Statuses()[0].Reason)
	})
}

// TestOffloadsTrialEnds closes a link whose failure turned offloads off before it is known whether that helped.
func TestOffloadsTrialEnds(t *testing.T) {
	devices := &fakeDevices{works: true, lies: map[uint64]bool{uint64(testbed.NameB): true}}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		require.Eventually(t, func() bool { return devices.isOff() }, time.Minute, 10*time.Millisecond)
		b.Close()
		require.False(t, devices.isOff())
		require.Equal(t, "in use", r.tunnelOffloads())
	})
}

func (d *fakeDevices) isOff() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.off
}

// TestOffloadsUntested checks that a test that cannot be sent has no result, and that the flow of an interrupted test is
// removed.
func TestOffloadsUntested(t *testing.T) {
	devices := &fakeDevices{works: true}
	tested(t, devices, func(r *bench, b *vswitch.Bundle) {
		r.stop()
		err := r.Conn.CreateFlow(r.T.Context(), r.Index(), odp.Flow{UFID: driver.HostFlow, Match: driver.HostMatch(), Actions: translate.Encode(nil)})
		require.NoError(t, err)
		r.start(nil) // without devices
		require.Empty(t, r.consistent())
		require.EqualValues(t, 1, r.Status().Counts["flows_orphaned"])
		r.Mesh()
		again := r.Connect(testbed.NameB, testbed.AddrB, "fastdp2 fastdp sleeve")
		time.Sleep(10 * time.Second)
		require.Contains(t, offloadsOf(again), "in use; not tested: ")
		require.Zero(t, r.Status().Counts["offload_tests_failed"])
		require.NotZero(t, r.Status().Counts["offload_tests_unable"])
	})
	bubble(t, func(t *testing.T, r *bench) {
		require.Contains(t, offloadsOf(r.Mesh()), "peers with this overlay cannot")
	})
}

// A new key may be the first to use a faulty ESP offload, so the self-test must not wait for its next round.
func TestOffloadsTestedAfterNewKey(t *testing.T) {
	devices := &fakeDevices{works: true}
	withDevices(t, devices, func(c *Config) { c.Protector = new(fakeProtector) }, func(r *bench) {
		b, err := r.Switch.Prepare(overlay.Params{
			Self: testbed.Self, Remote: testbed.NameB, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(testbed.AddrB), Outbound: true,
			ConnUID: uint64(testbed.NameB), Key: new([32]byte), Features: map[string]string{vswitch.FeatureKey: "fastdp2 sleeve"},
		}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
		require.NoError(t, err)
		b.Confirm()
		defer b.Close()
		time.Sleep(5 * time.Second)
		require.Equal(t, "in use", offloadsOf(b))

		devices.mu.Lock()
		devices.works = false
		require.True(t, translate.SameActions([]translate.Action{r.ToTunnel(espTestVNI)}, devices.carry[0]))
		devices.mu.Unlock()

		r.links.Get(uint64(testbed.NameB)).Control(tagInitSARemote, []byte("a new key"))
		time.Sleep(3 * time.Second)
		require.Equal(t, "off: "+wrongChecksums, offloadsOf(b))
	})
}
