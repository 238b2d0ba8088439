package dial

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// TestLearnIsBounded: at most so many addresses are considered, even if a peer invents them.
func TestLearnIsBounded(t *testing.T) {
	topo := topology.New(&topology.Entry{Name: 1, UID: 1}, rand.IntN)
	for p := range 4 {
		var list []byte
		for i := range topology.MaxPeers / 2 {
			addr := netip.AddrFrom4([4]byte{11, byte(p), byte(i >> 8), byte(i)})
			list = topology.AppendConn(list, topology.Conn{Remote: peer.Name(1000 + i), Outbound: true, Address: topology.AddressOf(netip.AddrPortFrom(addr, 6783))})
		}
		topo.Merge([]*topology.Entry{{Name: peer.Name(2 + p), UID: 1, Conns: topology.ConnList(list)}}, 2)
	}
	require.Len(t, learn(topo, func(peer.Name) bool { return false }, 6783), topology.MaxPeers)
}

func TestVectorRetry(t *testing.T) {
	var want struct {
		Sequence []struct {
			Earliest int64 `json:"earliest_delay_ns"`
			Interval int64 `json:"interval_ns"`
			Latest   int64 `json:"latest_delay_ns_exclusive"`
		}
	}
	testvec.Load(t, "retry-intervals", nil, &want)
	for _, last := range []bool{false, true} {
		d := newTargetSet(6783, func(n int64) int64 {
			if last {
				return n - 1
			}
			return 0
		})
		now := time.Unix(0, 0)
		tg := &Target{interval: retryFirst}
		for _, w := range want.Sequence {
			require.EqualValues(t, w.Interval, tg.interval)
			d.later(tg, now)
			if delay := tg.next.Sub(now).Nanoseconds(); last {
				require.Equal(t, w.Latest-1, delay)
			} else {
				require.Equal(t, w.Earliest, delay)
			}
		}
	}
}

type targetCase struct {
	Case        string
	Direct      []string `json:"direct_peers"`
	Discovery   bool
	Connections []struct {
		Address  string
		Outbound bool
		Peer     peer.Name
	} `json:"our_connections"`
	Before   []struct{ Address, Due, State string } `json:"targets_before"`
	Topology []struct {
		Address     string
		Established bool
		Lists       peer.Name
		Outbound    bool
		Peer        peer.Name
	}
}

func TestVectorTargets(t *testing.T) {
	var in struct {
		Cases []targetCase
		Name  peer.Name `json:"our_name"`
		Port  uint16    `json:"our_port"`
	}
	var want struct {
		Results []struct {
			Case    string
			Dialled []struct {
				Accept  bool `json:"accept_new_peer"`
				Address string
			}
			After map[string]string `json:"targets_after"`
		}
	}
	testvec.Load(t, "connection-targets", &in, &want)
	now := time.Now()
	for i, c := range in.Cases {
		d := newTargetSet(in.Port, func(int64) int64 { return 0 })
		for _, text := range c.Direct {
			ap := netip.MustParseAddrPort(text)
			d.direct[text] = endpoint{text: text, host: ap.Addr().String(), addr: ap.Addr(), port: ap.Port()}
		}
		due := map[string]time.Time{"now": now, "in-1-hour": now.Add(time.Hour)}
		for _, b := range c.Before {
			ap := netip.MustParseAddrPort(b.Address)
			d.targets[b.Address] = &Target{
				Key: b.Address, endpoint: endpoint{addr: ap.Addr(), port: ap.Port()}, next: due[b.Due], never: b.Due == "never",
				interval: retryFirst, state: targetState(slices.Index(targetStates[:], b.State)),
			}
		}
		w, got := want.Results[i], map[string]bool{}
		for _, tg := range d.pass(c.situation(t, in.Name, in.Port), now) {
			got[tg.Key] = tg.Direct
		}
		require.Len(t, got, len(w.Dialled), c.Case)
		for _, x := range w.Dialled {
			direct, dialled := got[x.Address]
			require.True(t, dialled, c.Case)
			require.Equal(t, x.Accept, direct, c.Case)
		}
		after := map[string]string{}
		for key, tg := range d.targets {
			after[key] = tg.state.String()
		}
		require.Len(t, after, len(w.After), c.Case)
		for key, state := range w.After {
			require.Equal(t, state, after[key], c.Case)
		}
	}
}

func (c targetCase) situation(t *testing.T, self peer.Name, port uint16) situation {
	s := situation{want: 32, reachable: func(peer.Name) bool { return false }}
	connected := map[peer.Name]bool{}
	for _, l := range c.Connections {
		s.conns = append(s.conns, Conn{Name: l.Peer, Addr: netip.MustParseAddrPort(l.Address), Outbound: l.Outbound})
		connected[l.Peer] = true
	}
	topo := topology.New(&topology.Entry{Name: self}, rand.IntN)
	lists := map[peer.Name][]byte{}
	for _, e := range c.Topology {
		addr, err := topology.ParseAddress([]byte(e.Address))
		require.NoError(t, err)
		lists[e.Peer] = topology.AppendConn(lists[e.Peer], topology.Conn{Remote: e.Lists, Established: e.Established, Address: addr, Outbound: e.Outbound})
		for _, n := range []peer.Name{e.Peer, e.Lists} {
			topo.Put(&topology.Entry{Name: n, Conns: topology.ConnList(lists[n])})
		}
	}
	if c.Discovery {
		s.learned = learn(topo, func(n peer.Name) bool { return connected[n] }, port)
	}
	return s
}

func TestParseTarget(t *testing.T) {
	for text, key := range map[string]string{
		"10.0.0.1": "10.0.0.1:6783", "10.0.0.1:7": "10.0.0.1:7", "host": "host:6783", "a.b-c:99": "a.b-c:99",
		"::1": "[::1]:6783", "[::1]:5": "[::1]:5", "10.0.0.1:0": "10.0.0.1:6783",
	} {
		e, err := parseTarget(text)
		require.NoError(t, err, text)
		require.Equal(t, key, newTargetSet(6783, nil).key(e))
	}
	for _, text := range []string{"", ":6783", "a b", "host:", "host:x y", "host:99999", "10.0.0", "999.1.1.1", "[::1", "a/b", "1:2:3"} {
		_, err := parseTarget(text)
		if text == "host:" {
			require.NoError(t, err)
			continue
		}
		require.Error(t, err, text)
	}
}

// TestTargetWithoutRoom: a learned address whose peer has too many links is left alone for hours. A target of the operator is not: it may
// be the only way back after an outage.
func TestTargetWithoutRoom(t *testing.T) {
	const given, learned = "192.0.2.1:6783", "192.0.2.2:6783"
	d := newTargetSet(6783, func(n int64) int64 { return n - 1 })
	now := time.Unix(0, 0)
	require.NoError(t, d.connect(false, []string{given}, now))
	s := situation{
		want: 1, learned: []candidate{{name: name(2), addr: netip.MustParseAddrPort(learned)}},
		reachable: func(peer.Name) bool { return false },
	}
	require.Len(t, d.pass(s, now), 2)
	for _, key := range []string{given, learned} {
		d.ended(key, reason.ErrLimit, now)
		d.postponeFull(key, now)
	}
	require.Greater(t, d.targets[learned].next.Sub(now), time.Hour)
	require.Less(t, d.targets[given].next.Sub(now), RetryDirectMax)
}

// TestOwnAddressOfAnother: a target that was this host itself is dialled again later, since another host may have got that address.
func TestOwnAddressOfAnother(t *testing.T) {
	const key = "192.0.2.1:6783"
	d := newTargetSet(6783, func(n int64) int64 { return n - 1 })
	now := time.Unix(0, 0)
	require.NoError(t, d.connect(false, []string{key}, now))
	s := situation{
		want: 1, learned: []candidate{{name: name(2), addr: netip.MustParseAddrPort(key)}}, reachable: func(peer.Name) bool { return false },
	}
	require.Len(t, d.pass(s, now), 1)
	d.ended(key, reason.ErrSelf, now)
	require.Empty(t, d.pass(s, now.Add(time.Minute)))
	require.Len(t, d.pass(s, now.Add(time.Hour)), 1)
}

// TestTargetWithTakenName: a target that leads to one of two other peers with the same name is retried seldom. One with our
// own name is not.
func TestTargetWithTakenName(t *testing.T) {
	for _, tt := range []struct {
		err   error
		never bool
	}{{reason.ErrNameTaken, false}, {reason.ErrOurName, true}, {reason.ErrSelf, true}} {
		d := newTargetSet(6783, func(n int64) int64 { return n / 2 })
		now := time.Unix(0, 0)
		require.NoError(t, d.connect(false, []string{"192.0.2.1"}, now))
		s := situation{reachable: func(peer.Name) bool { return false }}
		require.Len(t, d.pass(s, now), 1)
		key := "192.0.2.1:6783"
		d.ended(key, errors.Join(tt.err, errors.New("more")), now)
		require.Equal(t, tt.never, d.targets[key].never, tt.err)
		if !tt.never {
			require.Equal(t, now.Add(RetryMax), d.targets[key].next)
		}
	}
	require.ErrorIs(t, reason.ErrOurName, reason.ErrNameTaken)
}

func name(i int) peer.Name { return 0x0a0000000000 + peer.Name(i) }

// An entry point lists a peer whose own entry has not arrived.
func TestLocateWithoutEntry(t *testing.T) {
	const self, entryPoint, wanted = 1, 2, 3
	conn := func(list []byte, remote peer.Name, addr string) []byte {
		return topology.AppendConn(list, topology.Conn{Remote: remote, Address: topology.AddressOf(netip.MustParseAddrPort(addr))})
	}
	topo := topology.New(&topology.Entry{Name: self, UID: 1, Conns: topology.ConnList(conn(nil, entryPoint, "10.0.0.2:6783"))}, rand.IntN)
	listed := conn(conn(nil, self, "10.0.0.1:40000"), wanted, "10.0.0.3:40000")
	topo.Merge([]*topology.Entry{{Name: entryPoint, UID: 1, Version: 1, Conns: topology.ConnList(listed)}}, entryPoint)
	topo.Rebuild(false)
	require.Equal(t, []candidate{{name: wanted, addr: netip.MustParseAddrPort("10.0.0.3:6783")}}, locate(topo.Graph(), wanted, 6783))
}
