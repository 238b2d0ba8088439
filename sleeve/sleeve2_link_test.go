package sleeve_test

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	v2 "github.com/overweave/overweave/sleeve/internal/v2"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// simulateSleeve2 is simulate for sleeve2, with established links.
func simulateSleeve2(t *testing.T, shape sleevetest.Shape, test func(t *testing.T, p *pair)) {
	t.Helper()
	for name, key := range map[string]*[32]byte{"clear": nil, "sealed": testKey} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := sleevetest.New(7)
				network.SetShape(shape)
				connA, err := network.Listen(addrA)
				require.NoError(t, err)
				connB, err := network.Listen(addrB)
				require.NoError(t, err)
				p := &pair{network: network, connB: connB}
				p.a, p.b = sleeve2(newEnd(t, nameA, addrA, connA)), sleeve2(newEnd(t, nameB, addrB, connB))
				p.Conn = overlaytest.Connect(p.a, p.b, 0x1234, key)
				t.Cleanup(p.Close)
				require.NoError(t, p.A.Prepare())
				require.NoError(t, p.B.Prepare())
				p.up(t)
				test(t, p)
			})
		})
	}
}

// sleeve2MTU returns the MTU of sleeve2 for a path MTU.
func sleeve2MTU(s *overlaytest.Side, pmtu int) int {
	if s.Params.Key != nil {
		return pmtu - 84
	}
	return pmtu - 76
}

// requirePasses fails if a frame with the length of the MTU does not arrive unchanged.
func requirePasses(t *testing.T, p *pair, mtu int) {
	t.Helper()
	f := frame(t, mtu+14, true)
	p.A.Link.Send([]overlay.Frame{f})
	got := arrived(p.B)
	require.Len(t, got, 1)
	require.Equal(t, f.Data, got[0].Data)
}

func TestSleeve2Path(t *testing.T) {
	for name, shape := range map[string]sleevetest.Shape{
		"usual":              {MTU: 1500},
		"jumbo":              {MTU: 9000},
		"hop that tells not": {MTU: 1500, RealMTU: 1400},
		"jumbo at home only": {MTU: 9000, RealMTU: 1500},
		"small":              {MTU: 700, RealMTU: 576},
		"slow and lossy":     {MTU: 1500, RealMTU: 1472, Delay: 80 * time.Millisecond, Loss: 0.05},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSleeve2(t, shape, func(t *testing.T, p *pair) {
				real := shape.MTU
				if shape.RealMTU != 0 {
					real = shape.RealMTU
				}
				got := p.A.Link.Status().MTU
				require.LessOrEqual(t, got, sleeve2MTU(p.A, real))
				if shape.Loss == 0 {
					require.InDelta(t, sleeve2MTU(p.A, real), got, 10)
					require.Equal(t, overlay.MTUProbed, p.A.Link.Status().MTUFrom)
					requirePasses(t, p, got)
				}
			})
		})
	}
}

// TestSleeve2PathChanges reduces the path MTU, once without the system knowing, and raises it again.
func TestSleeve2PathChanges(t *testing.T) {
	simulateSleeve2(t, sleevetest.Shape{MTU: 1500}, func(t *testing.T, p *pair) {
		p.network.SetShape(sleevetest.Shape{MTU: 1500, RealMTU: 1300}) // a black hole
		time.Sleep(time.Minute)
		synctest.Wait()
		got := p.A.Link.Status().MTU
		require.InDelta(t, sleeve2MTU(p.A, 1300), got, 10)
		require.LessOrEqual(t, got, sleeve2MTU(p.A, 1300))
		requirePasses(t, p, got)

		p.network.SetShape(sleevetest.Shape{MTU: 1500, RealMTU: 560}) // pings pass, and nothing that is of use
		time.Sleep(time.Minute)
		synctest.Wait()
		require.Equal(t, sleeve2MTU(p.A, 576), p.A.Link.Status().MTU)
		require.Equal(t, overlay.MTUAssumed, p.A.Link.Status().MTUFrom)

		p.network.SetShape(sleevetest.Shape{MTU: 1500})
		time.Sleep(11 * time.Minute)
		synctest.Wait()
		require.Equal(t, sleeve2MTU(p.A, 1500), p.A.Link.Status().MTU)
		require.Equal(t, overlay.MTUProbed, p.A.Link.Status().MTUFrom)

		p.network.SetShape(sleevetest.Shape{MTU: 1200}) // the system says so
		p.A.Link.Send([]overlay.Frame{frame(t, sleeve2MTU(p.A, 1500)+14, true)})
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, sleeve2MTU(p.A, 1200), p.A.Link.Status().MTU)
		requirePasses(t, p, sleeve2MTU(p.A, 1200))
		require.Empty(t, p.A.Events)
	})
}

func TestSleeve2Hold(t *testing.T) {
	simulateSleeve2(t, sleevetest.Shape{}, func(t *testing.T, p *pair) {
		p.network.SetShape(sleevetest.Shape{Loss: 1})
		begin := time.Now()
		for _, s := range []*overlaytest.Side{p.A, p.B} {
			e := <-s.Events
			require.Equal(t, overlay.OnHold, e.Kind)
			require.ErrorContains(t, e.Err, "no answer")
			require.Contains(t, s.Link.Status().Reason, "no answer")
		}
		require.LessOrEqual(t, time.Since(begin), 10*time.Second)
		time.Sleep(time.Hour)
		require.Empty(t, p.A.Events, "it waits")
		p.network.SetShape(sleevetest.Shape{})
		require.Equal(t, overlay.Event{Kind: overlay.Healthy}, <-p.A.Events)
		require.Equal(t, overlay.Event{Kind: overlay.Healthy}, <-p.B.Events)
		require.Empty(t, p.A.Link.Status().Reason)
		requirePasses(t, p, 1000)
	})
}

func TestSleeve2Roaming(t *testing.T) {
	simulateSleeve2(t, sleevetest.Shape{}, func(t *testing.T, p *pair) {
		moved := netip.MustParseAddrPort("192.0.2.9:4711")
		p.connB.SetOutside(moved)
		time.Sleep(4 * time.Second)
		synctest.Wait()
		require.Equal(t, moved, p.A.Link.Status().Remote)
		requirePasses(t, p, 1000)
		require.Empty(t, p.A.Events)
	})
}

// recording is a socket that records the epochs of the datagrams of sleeve2, and copies of the first ones.
type recording struct {
	sleeve.Conn
	mu     sync.Mutex
	epochs map[byte]bool
	kept   [][]byte
}

func (s *recording) WriteBatch(msgs []sleeve.Message) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range msgs {
		if len(m.Data) > 1 && m.Data[0]&1 != 0 {
			s.epochs[m.Data[1]] = true
			if len(s.kept) < 100 {
				s.kept = append(s.kept, append([]byte(nil), m.Data...))
			}
		}
	}
	return s.Conn.WriteBatch(msgs)
}

// TestSleeve2Rekey changes keys several times under load, on a network that reorders datagrams: every frame arrives exactly once.
func TestSleeve2Rekey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := sleevetest.New(3)
		network.SetShape(sleevetest.Shape{Delay: 5 * time.Millisecond, Jitter: 60 * time.Millisecond})
		connA, err := network.Listen(addrA)
		require.NoError(t, err)
		recorded := &recording{Conn: connA, epochs: map[byte]bool{}}
		a, b := sleeve2(newEnd(t, nameA, addrA, recorded)), sleeve2(memoryEnd(t, network, nameB, addrB))
		p := &pair{network: network, a: a, b: b, Conn: overlaytest.Connect(a, b, 9, testKey)}
		t.Cleanup(p.Close)
		require.NoError(t, p.A.Prepare())
		require.NoError(t, p.B.Prepare())
		p.up(t)
		next, seen := uint32(0), map[uint32]bool{}
		for range 32 * 60 {
			for range 10 {
				f := frame(t, 100, true)
				binary.BigEndian.PutUint32(f.Data[34:], next)
				next++
				p.A.Link.Send([]overlay.Frame{f})
				time.Sleep(100 * time.Millisecond)
			}
			for _, f := range arrived(p.B) {
				n := binary.BigEndian.Uint32(f.Data[34:])
				require.False(t, seen[n])
				seen[n] = true
			}
		}
		time.Sleep(time.Second)
		require.Len(t, seen, int(next)-len(arrived(p.B)))
		require.Equal(t, map[byte]bool{0: true, 1: true, 2: true, 3: true}, recorded.epochs)
		require.Empty(t, p.A.Events)

		// What was kept from the first epoch opens no more, nor does anything that is changed.
		third, err := network.Listen(netip.MustParseAddrPort("10.0.0.66:1"))
		require.NoError(t, err)
		before := p.B.Link.Status()
		for i, d := range recorded.kept {
			if i%2 == 0 {
				d[len(d)-1-i%20] ^= 4
			}
			_, err := third.WriteBatch([]sleeve.Message{{Data: d, Remote: addrB}})
			require.NoError(t, err)
		}
		time.Sleep(time.Second)
		require.Empty(t, arrived(p.B))
		after := p.B.Link.Status()
		require.Equal(t, addrA, after.Remote)
		require.EqualValues(t, len(recorded.kept), after.Drops["not_authentic"]-before.Drops["not_authentic"])
	})
}

// TestSleeve2Fallback offers both overlays. Frames take sleeve2, then sleeve while sleeve2 does not work, then sleeve2 again.
func TestSleeve2Fallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := sleevetest.New(1)
		sockets := [2]*lossy{}
		var bundles [2]*vswitch.Bundle
		events := make(chan overlay.Event, 8)
		names, addrs := [2]string{"a", "b"}, [2]netip.AddrPort{addrA, addrB}
		for i, self := range []overlay.Params{{Self: nameA, Remote: nameB, Outbound: true}, {Self: nameB, Remote: nameA}} {
			conn, err := network.Listen(addrs[i])
			require.NoError(t, err)
			sockets[i] = &lossy{Conn: conn}
			o := start(t, self.Self, sockets[i])
			sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
				Self: self.Self, Overlays: o.Overlays(), Port: overlaytest.NewPort(names[i]),
			})
			require.NoError(t, err)
			p := self
			p.RemoteAddr, p.ConnUID, p.Key = addrs[1-i], 5, testKey
			p.Features = map[string]string{vswitch.FeatureKey: sw.Offer()}
			bundles[i], err = sw.Prepare(p, func(tag byte, payload []byte) error {
				go bundles[1-i].Control(tag, payload)
				return nil
			}, func(e overlay.Event) { events <- e })
			require.NoError(t, err)
			t.Cleanup(bundles[i].Close)
		}
		bundles[0].Confirm()
		bundles[1].Confirm()
		uses := func(name string) {
			t.Helper()
			time.Sleep(30 * time.Second)
			synctest.Wait()
			require.Equal(t, name, bundles[0].Status().Overlay)
			require.Equal(t, name, bundles[1].Status().Overlay)
		}
		uses(v2.Name)
		sockets[1].set(true)
		uses(sleeve.Name)
		sockets[1].set(false)
		uses(v2.Name)
		count := map[overlay.EventKind]int{}
		for range len(events) {
			count[(<-events).Kind]++
		}
		require.Equal(t, map[overlay.EventKind]int{overlay.Established: 2, overlay.OnHold: 2, overlay.Healthy: 2}, count, "the connection stays")
	})
}

// lossy is a socket that can drop the datagrams of sleeve2.
type lossy struct {
	sleeve.Conn
	mu   sync.Mutex
	lose bool
}

func (d *lossy) set(lose bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lose = lose
}

func (d *lossy) WriteBatch(msgs []sleeve.Message) (int, error) {
	d.mu.Lock()
	lose := d.lose
	d.mu.Unlock()
	if lose && msgs[0].Data[0]&1 != 0 {
		return len(msgs), nil // a call has datagrams of one overlay
	}
	return d.Conn.WriteBatch(msgs)
}
