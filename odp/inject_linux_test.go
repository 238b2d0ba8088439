package odp_test

import (
	"encoding/hex"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// fakeWire is a wire in a fake kernel. Its vports are named after their numbers.
type fakeWire struct {
	wire
	kernel *odptest.Kernel
}

const grePort = 5

func newFakeWire(t testing.TB) *fakeWire {
	w := &fakeWire{kernel: odptest.New()}
	var err error
	w.conn, err = odp.Open(t.Context(), odp.Config{Dial: w.kernel.Dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = w.conn.Close() })
	w.up = openUpcalls(t, w.conn)
	dp, err := w.conn.CreateDatapath(t.Context(), odp.DatapathSpec{Name: "fake"})
	require.NoError(t, err)
	w.dp = dp.Index
	for port, typ := range map[uint32]odp.VportType{inPort: odp.Netdev, outPort: odp.Netdev, altPort: odp.Netdev, grePort: odp.GRE} {
		_, err := w.conn.CreateVport(t.Context(), w.dp, odp.VportSpec{
			Name: strconv.Itoa(int(port)), Type: typ, Number: port, UpcallPIDs: []uint32{w.up.PID()},
		})
		require.NoError(t, err)
	}
	return w
}

// TestInject holds the fake kernel to the tables that the integration tests check against Linux. Where
// the fake does not support a feature, it must say so.
func TestInject(t *testing.T) {
	trips := slices.Concat(outputTrips(t), pushTrips(t), branchTrips(t), metadataTrips(t))
	for _, s := range settings() {
		trips = append(trips, trip{
			name: "set " + s.action, flows: rule(s.match, "set("+s.action+"),2"),
			in: frames(s.base().build(t, nil)), want: out(outPort, s.base().build(t, s.change)),
		})
	}
	for _, m := range matchings() {
		hit, flows := m.base().build(t, nil), rule(m.match, "2")
		if m.match[:4] == "eth(" {
			flows[0][0] = "in_port(1)," + m.match
		}
		trips = append(trips, trip{name: m.match, flows: flows, in: frames(m.base().build(t, m.miss), hit), want: out(outPort, hit)})
	}
	unsupported := regexp.MustCompile(`mpls|nsh|exthdrs|set sctp|pop_eth|psample`)
	for _, r := range trips {
		if r.layer3 {
			continue
		}
		t.Run(r.name, func(t *testing.T) {
			w, got := newFakeWire(t), map[uint32][]string{}
			w.rules(t, r.flows...)
			if unsupported.MatchString(r.name) {
				_, err := w.kernel.Inject("1", r.in[len(r.in)-1])
				require.ErrorContains(t, err, "not supported")
				return
			}
			for _, frame := range r.in {
				result, err := w.kernel.Inject("1", frame)
				require.NoError(t, err)
				for _, o := range result.Outputs {
					port, _ := strconv.Atoi(o.Port)
					got[uint32(port)] = append(got[uint32(port)], hex.EncodeToString(o.Frame))
				}
			}
			require.Equal(t, r.want, got)
		})
	}
}

func TestInjectTunnelsAndUpcalls(t *testing.T) {
	w, frame := newFakeWire(t), udp4().build(t, nil)
	w.rules(t,
		[2]string{"in_port(1)", "5,set(tunnel(tun_id=0x7,dst=192.0.2.2,ttl=64,flags(key))),5"},
		[2]string{"tunnel(tun_id=0x7,dst=192.0.2.2,ttl=0/0),in_port(5)", "2,userspace(pid=" + strconv.Itoa(int(w.up.PID())) + ")"},
	)
	sent, err := w.kernel.Inject("1", frame)
	require.NoError(t, err)
	require.Len(t, sent.Outputs, 1, "the first output has no tunnel")
	tunnel := *sent.Outputs[0].Tunnel
	require.Equal(t, netip.MustParseAddr("192.0.2.2"), tunnel.Dst)

	received, err := w.kernel.Inject("5", frame, tunnel)
	require.NoError(t, err)
	require.Equal(t, odptest.Result{Outputs: []odptest.Output{{Port: "2", Frame: frame}}}, received)
	require.Equal(t, odp.ActionUpcall, read(t, w.up).Kind)

	tunnel.ID++
	received, err = w.kernel.Inject("5", frame, tunnel)
	require.NoError(t, err)
	require.Equal(t, odptest.Result{Missed: true}, received)
	ip, _ := read(t, w.up).Key.IPv4()
	require.EqualValues(t, odp.ProtoUDP, ip.Proto)
}

func TestInjectFindsMistakes(t *testing.T) {
	w, frame := newFakeWire(t), udp4().build(t, nil)
	for want, flows := range map[string][][2]string{
		"recirculation loop": rule("", "recirc(0x1)"),
		"several flows":      append(rule("eth_type(0x0800)", "3"), rule("", "2")...),
	} {
		w.rules(t, flows...)
		_, err := w.kernel.Inject("1", frame)
		require.ErrorContains(t, err, want)
	}
	_, err := w.kernel.Inject("eth9", frame)
	require.ErrorContains(t, err, `no vport named "eth9"`)
}

func FuzzInject(f *testing.F) {
	for _, m := range matchings() {
		frame := m.base().build(f, nil)
		f.Add(frame)
		f.Add(frame[:38])
	}
	w := newFakeWire(f)
	w.rules(f, slices.Concat(
		rule("eth_type(0x0800),ipv4(proto=17,frag=no)", "set(udp(dst=1)),set(ipv4(src=10.1.1.1)),dec_ttl(le_1(3)),2"),
		rule("eth_type(0x86dd)", "set(ipv6(src=fd00::9)),push_vlan(vid=5),recirc(0x1)"),
	)...)
	f.Fuzz(func(t *testing.T, frame []byte) {
		if _, err := w.kernel.Inject("1", frame); len(frame) >= 14 && len(frame) < 60_000 {
			require.NoError(t, err)
		}
	})
}
