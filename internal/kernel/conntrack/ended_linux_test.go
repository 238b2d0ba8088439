package conntrack_test

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A flow is a UDP flow on the loopback device of a namespace.
type flow struct {
	t              *testing.T
	ns             *lab.Namespace
	client, server net.PacketConn
}

// newFlow runs the rules of another program, and opens a flow.
func newFlow(t *testing.T, foreign string) *flow {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	f := &flow{t: t, ns: host.Namespace}
	nfttest.Run(t, f.ns, "table inet other { chain track { ct state new accept; }; chain early { type filter hook output priority mangle; }; "+
		"chain late { type filter hook postrouting priority mangle; }; }\n"+foreign)
	for _, conn := range []*net.PacketConn{&f.client, &f.server} {
		*conn, err = f.ns.ListenPacket("udp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { _ = (*conn).Close() })
	}
	f.requireOpen()
	return f
}

// carries sends a datagram. The rules are in the output hook, so the sender learns of a drop at once.
func (f *flow) carries(from, to net.PacketConn) bool {
	if _, err := from.WriteTo([]byte("x"), to.LocalAddr()); err != nil {
		return false
	}
	require.NoError(f.t, to.SetReadDeadline(time.Now().Add(time.Minute)))
	_, _, err := to.ReadFrom(make([]byte, 1))
	require.NoError(f.t, err)
	return true
}

func (f *flow) requireOpen() {
	f.t.Helper()
	require.True(f.t, f.carries(f.client, f.server), "from the client")
	require.True(f.t, f.carries(f.server, f.client), "from the server")
}

func (f *flow) requireEnded() {
	f.t.Helper()
	for range 2 {
		require.False(f.t, f.carries(f.server, f.client), "from the server")
		require.False(f.t, f.carries(f.client, f.server), "from the client")
	}
}

func (f *flow) mark() (mark conntrack.Mark) {
	require.NoError(f.t, f.ns.Do(func() error {
		return conntrack.Dump(0, func(page []conntrack.Entry) {
			for _, e := range page {
				mark = conntrack.Mark(e.Mark)
			}
		})
	}))
	return mark
}

// A ruleSet accepts established connections, and allows or denies all others.
type ruleSet struct {
	*flow
	name  string
	ended *conntrack.Ended
}

func (f *flow) ruleSet(port uint16) ruleSet {
	name := fmt.Sprint("rules", port)
	return ruleSet{f, name, conntrack.NewEnded(0, conntrack.RefusedMark(port), name)}
}

func (r ruleSet) write(allow bool) {
	require.NoError(r.t, r.ns.Do(func() error {
		return nft.NewTable(nftables.TableFamilyINet, r.name, 0).Replace(func(b *nft.Batch) {
			judge := func(chain string) {
				if !allow {
					b.Rule(chain, nft.Drop())
				}
			}
			b.BaseChain("sent", nftables.ChainTypeFilter, nftables.ChainHookOutput, 0)
			r.ended.Stop(b, "sent", judge)
			b.Rule("sent", nft.Established(), nft.Accept())
			judge("sent")
		})
	}))
}

func (r ruleSet) review(action conntrack.Action) (changes conntrack.Changes) {
	require.NoError(r.t, r.ns.Do(func() (err error) {
		changes, err = conntrack.Review(0, conntrack.Request{Ended: r.ended, Judge: func(*conntrack.Entry) conntrack.Action { return action }})
		return err
	}))
	return changes
}

func (r ruleSet) end() {
	r.write(false)
	require.Equal(r.t, conntrack.Changes{Ended: 1, Total: 1}, r.review(conntrack.End))
	r.requireEnded()
}

func TestEndingSurvivesForeignMarks(t *testing.T) {
	const early, late = "add rule inet other early ", "\nadd rule inet other late "
	ours := conntrack.RefusedMark(1)
	for name, c := range map[string]struct {
		rules       string
		open, ended conntrack.Mark
	}{
		"no marks":          {"", 0, ours},
		"one bit":           {early + "ct mark set ct mark or 0x80", 0x80, 0x80},
		"overwritten":       {early + "ct mark set 7 ct label set 5", 7, 7},
		"cleared":           {early + "ct mark set 0", 0, 0},
		"set once":          {early + "ct state new ct mark set 7", 7, 7},
		"routed":            {early + "ct state new ct mark set 7\n" + early + "meta mark set ct mark meta mark != 7 drop", 7, 7},
		"restored and kept": {early + "meta mark set ct mark" + late + "ct mark set meta mark", 0, ours},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFlow(t, c.rules)
			r := f.ruleSet(1)
			r.end()
			require.Equal(t, c.ended, f.mark())
			require.Zero(t, r.review(conntrack.End), "the connection counts once")

			nfttest.Run(t, f.ns, "delete table inet "+r.name)
			r.write(false)
			r.review(conntrack.Keep)
			f.requireEnded()

			r = f.ruleSet(1) // a restart
			r.write(true)
			require.False(t, f.carries(f.server, f.client), "only the client can reopen the connection")
			f.requireOpen()
			r.review(conntrack.Keep)
			require.True(t, f.carries(f.server, f.client))
			require.Equal(t, c.open, f.mark())
		})
	}
}

func TestOtherConnectionsShowThatMarksAreInUse(t *testing.T) {
	f := newFlow(t, "add rule inet other early udp dport 9 ct mark set 7")
	_, err := f.client.WriteTo(nil, net.UDPAddrFromAddrPort(netip.MustParseAddrPort("127.0.0.1:9")))
	require.NoError(t, err)
	nfttest.Run(t, f.ns, "add rule inet other early ct mark != 0 drop") // as if the mark selected a route
	r := f.ruleSet(1)
	r.write(false)
	r.review(conntrack.End)
	f.requireEnded()
	r.write(true)
	f.requireOpen()
}

func TestConnectionsThatRelease06EndedStayEnded(t *testing.T) {
	f := newFlow(t, "add rule inet other early ct mark set 0x0e0e0001")
	nfttest.Run(t, f.ns, "flush chain inet other early")
	r := f.ruleSet(1)
	r.write(false)
	f.requireEnded()
	r.review(conntrack.Keep)
	nfttest.Run(t, f.ns, "add rule inet other early ct mark set 7")
	f.requireEnded()
}

func TestRuleSetsDoNotReopenEachOthersConnections(t *testing.T) {
	f := newFlow(t, "")
	first, second := f.ruleSet(1), f.ruleSet(2)
	first.end()
	second.end()
	first.write(true)
	require.Equal(t, 1, first.review(conntrack.Reopen).Total)
	f.requireEnded()
	second.review(conntrack.Reopen)
	require.True(t, f.carries(f.server, f.client))
}

func TestExpiredConnectionsLeaveTheSet(t *testing.T) {
	f := newFlow(t, "")
	r := f.ruleSet(1)
	r.end()
	nfttest.Reload(t, f.ns)
	f.requireEnded()
	r.review(conntrack.Delete)
	r.write(true)
	require.True(t, f.carries(f.server, f.client), "a connection in the opposite direction")
	r.review(conntrack.Keep)
	require.Contains(t, nfttest.Run(t, f.ns, "list set inet rules1 ended"), "elements = { 0 }")
}

func TestOldKernelsUseTheMark(t *testing.T) {
	f := newFlow(t, "add rule inet other early ct state new ct mark set 7")
	r := f.ruleSet(1)
	r.ended.WithoutSets()
	r.end()
	r.write(true)
	f.requireOpen()
}
