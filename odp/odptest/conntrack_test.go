package odptest_test

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// These tests need no kernel. TestSameAsLinux checks the model in depth.

var (
	path4 = newPath("192.0.2.1:1000", "192.0.2.2:80")
	path6 = newPath("[2001:db8::1]:1000", "[2001:db8::2]:80")
)

func parseFlow(match, actions string) (f odp.Flow) {
	var err error
	f.Match, err = odp.ParseMatch(match)
	check(err)
	f.Actions, err = odp.ParseActions(actions)
	check(err)
	return f
}

// A probe is a fake that applies actions to every IP packet, and shows the result in an upcall.
type probe struct {
	*odp.Conn
	t       testing.TB
	kernel  *odptest.Kernel
	dp      odp.Index
	upcalls *odp.UpcallReader
}

func newProbe(t testing.TB, actions string) *probe {
	p := &probe{t: t, kernel: odptest.New()}
	var err error
	p.Conn, err = odp.Open(t.Context(), odp.Config{Dial: p.kernel.Dial})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Close()) })

	p.upcalls, err = p.OpenUpcalls(odp.UpcallConfig{Batch: 1})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.upcalls.Close()) })

	dp, err := p.CreateDatapath(t.Context(), odp.DatapathSpec{Name: "dp0", UpcallPID: p.upcalls.PID()})
	require.NoError(t, err)
	p.dp = dp.Index
	p.apply(actions)
	return p
}

func (p *probe) apply(actions string) {
	for _, typ := range []string{"0x0800", "0x86dd"} {
		flow := parseFlow("recirc_id(0),eth_type("+typ+")", actions+",recirc(1)")
		require.NoError(p.t, p.PutFlow(p.t.Context(), p.dp, flow))
	}
}

// send injects a frame, and returns the key of its upcall.
func (p *probe) send(frame []byte) odp.KeyData {
	p.t.Helper()
	result, err := p.kernel.Inject("dp0", frame)
	require.NoError(p.t, err)
	require.True(p.t, result.Missed)

	ups := make([]odp.Upcall, 1)
	_, err = p.upcalls.Read(p.t.Context(), ups)
	require.NoError(p.t, err)
	return slices.Clone(ups[0].Key)
}

// expect injects a frame, and checks its state apart from the tracked bit.
func (p *probe) expect(want odp.CTState, frame []byte) {
	p.t.Helper()
	got, _ := p.send(frame).CTState()
	require.Equal(p.t, (want | odp.CTTracked).String(), got.String())
}

const reply = odp.CTEstablished | odp.CTReply

func TestConnectionStates(t *testing.T) {
	for _, out := range []path{path4, path6} {
		p, in := newProbe(t, "ct(commit)"), out.back()

		p.expect(odp.CTInvalid, in.tcp("SA", 500, 101))
		p.expect(odp.CTNew, out.tcp("S", 100, 0))
		p.expect(odp.CTInvalid, out.tcp("SF", 100, 0))
		p.expect(reply, in.tcp("SA", 500, 101))
		p.expect(odp.CTEstablished, out.tcp("A", 101, 501))
		p.expect(odp.CTInvalid, in.tcp("S", 501, 0))
		p.expect(odp.CTEstablished, out.tcp("FA", 101, 501))
		p.expect(reply, in.tcp("FA", 501, 102))
		p.expect(odp.CTEstablished, out.tcp("A", 102, 502))

		// The ports can be reused at once, and a test need not count its sequence numbers.
		p.expect(odp.CTNew, out.tcp("S", 0, 0))
		p.expect(reply, in.tcp("SA", 0, 0))
		p.expect(odp.CTEstablished, out.tcp("A", 0, 0))

		portUnreachable := in.icmp(unreachable, 3, 0, out.quote(out.udp(), 8))
		p.expect(odp.CTInvalid, portUnreachable)
		p.expect(odp.CTNew, out.udp())
		p.expect(odp.CTRelated|odp.CTReply, portUnreachable)
		p.expect(odp.CTNew, out.udp())
		p.expect(reply, in.udp())
		p.expect(odp.CTEstablished, out.udp())

		corrupt := out.udp()
		corrupt[out.transportOffset()+8]++
		p.expect(odp.CTInvalid, corrupt)

		p.expect(odp.CTNew, out.icmp(echoRequest, 0, 7, nil))
		p.expect(odp.CTInvalid, in.icmp(echoReply, 0, 8, nil))
		p.expect(reply, in.icmp(echoReply, 0, 7, nil))
		p.expect(odp.CTInvalid, out.icmp(solicitation, 0, 0, make([]byte, 16)))
	}
}

func TestConntrackKeys(t *testing.T) {
	const (
		original = "ct_tuple4(src=192.0.2.1,dst=192.0.2.2,proto=17,tp_src=1000,tp_dst=80)"
		reversed = "ct_tuple4(src=192.0.2.2,dst=192.0.2.1,proto=17,tp_src=80,tp_dst=1000)"
	)
	p := newProbe(t, "ct(commit,zone=1,mark=0x5/0xf,label=0x6/0xf)")
	p.send(path4.udp())

	for _, step := range []struct{ actions, match string }{
		{"ct(zone=1)", "ct_state(+est+rpl+trk),ct_zone(1),ct_mark(0x5),ct_label(0x6)," + original},
		{"ct(commit,zone=1,mark=0x10/0x11)", "ct_mark(0x14),ct_label(0x6)"},
		{"ct(zone=2)", "ct_state(+new-rpl+trk),ct_zone(2),ct_mark(0)," + reversed},
		{"ct(zone=1),ct_clear", "ct_state(-trk),ct_zone(0),ct_mark(0)"},
		{"ct(force_commit,zone=1)", "ct_state(+new-rpl+trk),ct_mark(0)," + reversed},
	} {
		require.NoError(t, p.FlushFlows(t.Context(), p.dp))
		p.apply(step.actions)
		require.NoError(t, p.CreateFlow(t.Context(), p.dp, parseFlow("recirc_id(1),eth_type(0x0800),"+step.match, "0")))

		result, err := p.kernel.Inject("dp0", path4.back().udp())
		require.NoError(t, err)
		require.Len(t, result.Outputs, 1, step)
	}
}

func TestConnectionsExpire(t *testing.T) {
	out, in := path4, path4.back()
	syn, synAck, ack := out.tcp("S", 0, 0), in.tcp("SA", 0, 1), out.tcp("A", 1, 1)
	for name, c := range map[string]struct {
		frames  [][]byte // 1.5 seconds apart
		timeout time.Duration
	}{
		"ICMP":            {[][]byte{out.icmp(echoRequest, 0, 1, nil)}, 30 * time.Second},
		"UDP exchange":    {[][]byte{out.udp(), in.udp()}, 30 * time.Second},
		"UDP stream":      {[][]byte{out.udp(), in.udp(), out.udp()}, 2 * time.Minute},
		"repeated SYN":    {[][]byte{syn, syn}, 2*time.Minute - 1500*time.Millisecond},
		"established TCP": {[][]byte{syn, synAck, ack}, 5 * 24 * time.Hour},
		"reset TCP":       {[][]byte{syn, synAck, ack, in.tcp("R", 1, 0)}, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newProbe(t, "ct(commit)")
				for _, frame := range c.frames {
					time.Sleep(1500 * time.Millisecond)
					p.send(frame)
				}

				// An ICMP error shows whether the connection exists, and does not refresh it.
				icmpError := in.icmp(unreachable, 0, 0, out.quote(c.frames[0], 8))
				time.Sleep(c.timeout - time.Millisecond)
				p.expect(odp.CTRelated|odp.CTReply, icmpError)
				time.Sleep(time.Millisecond)
				p.expect(odp.CTInvalid, icmpError)
			})
		})
	}
}

func TestFullZoneDropsNewConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProbe(t, "ct(commit,zone=1)")
		require.NoError(t, p.SetZoneLimits(t.Context(), odp.ZoneLimit{Zone: odp.DefaultZone, Limit: 1}))
		p.expect(odp.CTNew, path4.udp())

		result, err := p.kernel.Inject("dp0", path6.udp())
		require.NoError(t, err)
		require.Zero(t, result)
		counts, err := p.ZoneLimits(t.Context(), 1, 2)
		require.NoError(t, err)
		require.Equal(t, []odp.ZoneLimit{{Zone: 1, Limit: 1, Count: 1}, {Zone: 2, Limit: 1}}, counts)

		time.Sleep(30 * time.Second)
		p.expect(odp.CTNew, path6.udp())
	})
}

func TestExecuteCommitsAConnection(t *testing.T) {
	p := newProbe(t, "ct")
	frame := path6.udp()
	require.NoError(t, p.CreateFlow(t.Context(), p.dp, parseFlow("recirc_id(2),eth_type(0x86dd)", "ct(commit),0")))

	x := odp.Execute{Packet: frame, Key: p.send(frame), Actions: []odp.Action{odp.Recirc(2)}}
	require.NoError(t, p.Execute(t.Context(), p.dp, x))
	require.Equal(t, [][]byte{frame}, p.kernel.Delivered("dp0"))
	p.expect(reply, path6.back().udp())

	// The fake cannot know how NAT has changed the table.
	x.Actions = []odp.Action{odp.CT{Commit: true, NAT: &odp.NAT{Src: true}}}
	require.NoError(t, p.Execute(t.Context(), p.dp, x))
	_, err := p.kernel.Inject("dp0", frame)
	require.ErrorContains(t, err, "since a call of Execute: odptest: conntrack: NAT is not supported")
}

func TestUnmodelledTrackingIsAnError(t *testing.T) {
	out, in := path4, path4.back()
	syn, synAck, ack := out.tcp("S", 0, 0), in.tcp("SA", 0, 1), out.tcp("A", 1, 1)
	edited := func(offset int, value byte) []byte {
		frame := out.udp()
		frame[offset] = value
		return frame
	}
	sack := out.tcpHeader("A", 1, 1)
	sack.Options = []layers.TCPOption{{OptionType: layers.TCPOptionKindNop}, {OptionType: layers.TCPOptionKindSACK, OptionData: make([]byte, 8)}}

	for _, c := range []struct {
		want, actions string
		frames        [][]byte // only the last frame fails
	}{
		{"NAT", "ct(nat)", [][]byte{syn}},
		{"helper ftp", "ct(commit,helper=ftp)", [][]byte{syn}},
		{"timeout policy short", "ct(commit,timeout=short)", [][]byte{syn}},
		{"two clones", "ct,clone(ct_clear,ct(commit)),ct(commit)", [][]byte{syn}},
		{"fragments", "ct", [][]byte{edited(20, 0x20)}},
		{"IP protocol 132", "ct", [][]byte{edited(23, odp.ProtoSCTP)}},
		{"wrong length", "ct", [][]byte{syn[:40]}},
		{"truncated transport header", "ct", [][]byte{edited(17, 24)}},
		{"redirect", "ct", [][]byte{path6.icmp(icmpKind{v6: 137}, 0, 0, nil)}},
		{"equal its destination", "ct", [][]byte{path{out.src, out.src}.udp()}},
		{"simultaneous open", "ct(commit)", [][]byte{syn, in.tcp("S", 0, 0)}},
		{"answer to a SYN", "ct(commit)", [][]byte{syn, synAck, ack, syn, synAck}},
		{"selective acknowledgement", "ct(commit)", [][]byte{syn, synAck, out.frame(layers.IPProtocolTCP, sack, nil)}},
		{"window tracking", "ct(commit)", [][]byte{syn, in.tcp("SA", 0, 2)}},
		{"window tracking", "ct(commit)", [][]byte{syn, synAck, out.tcp("A", 5000, 1)}},
		{"window tracking", "ct(commit)", [][]byte{syn, synAck, ack, in.tcp("R", 2, 0)}},
		{"window tracking", "ct(commit)", [][]byte{syn, in.tcp("A", 1, 1), in.tcp("R", 1, 1), ack}},
	} {
		p, last := newProbe(t, c.actions), len(c.frames)-1
		for _, frame := range c.frames[:last] {
			p.send(frame)
		}

		_, err := p.kernel.Inject("dp0", c.frames[last])
		require.ErrorContains(t, err, c.want)
		require.ErrorContains(t, err, "is not supported")
	}
}

// TestZeroWindow checks the error for gopacket's default window, and the remedy that the error names.
func TestZeroWindow(t *testing.T) {
	finish := func(window uint16) error {
		frame := func(from path, flags, data string) []byte {
			header := from.tcpHeader(flags, 0, 0)
			header.Window = window
			return from.frame(layers.IPProtocolTCP, header, []byte(data))
		}

		p, out, in := newProbe(t, "ct(commit)"), path4, path4.back()
		p.send(frame(out, "S", ""))
		p.send(frame(in, "SA", ""))
		p.send(frame(out, "A", "request"))
		p.send(frame(in, "A", "response"))
		_, err := p.kernel.Inject("dp0", frame(out, "FA", ""))
		return err
	}

	require.ErrorContains(t, finish(0), "Window, such as 65535")
	require.NoError(t, finish(65535))
}

// FuzzConntrack checks that any two frames get a consistent state or an error that names a limit.
func FuzzConntrack(f *testing.F) {
	for _, out := range []path{path4, path6} {
		in := out.back()
		f.Add(out.tcp("S", 0, 0), in.tcp("SA", 0, 1))
		f.Add(out.icmp(echoRequest, 0, 1, nil), in.icmp(echoReply, 0, 1, nil))
		for n := range 9 {
			f.Add(out.udp(), in.icmp(unreachable, 0, 0, out.quote(out.udp(), n)))
		}
	}

	f.Fuzz(func(t *testing.T, first, second []byte) {
		p := newProbe(t, "ct(commit)")
		for _, state := range []string{"+new-est-rel-rpl-inv", "-new+est-rel-inv", "-new-est+rel-inv", "-new-est-rel-rpl+inv"} {
			require.NoError(t, p.CreateFlow(t.Context(), p.dp, parseFlow("recirc_id(1),ct_state("+state+"+trk)", "0")))
		}

		for _, frame := range [][]byte{first, second} {
			if len(frame) < 14 || !slices.Contains([]string{"\x08\x00", "\x86\xdd"}, string(frame[12:14])) {
				continue
			}
			result, err := p.kernel.Inject("dp0", frame)
			if err != nil {
				require.ErrorContains(t, err, "is not supported")
				continue
			}
			require.Len(t, result.Outputs, 1)
			require.True(t, bytes.HasPrefix(frame, result.Outputs[0].Frame))
		}
	})
}
