package trace

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
)

func TestParseProtocol(t *testing.T) {
	for text, want := range map[string]string{
		"": "icmp", "ICMP": "icmp", "tcp/80": "tcp/80", " UDP:53\r\n": "udp/53", "\ufeff443": "tcp/443",
	} {
		p, err := ParseProtocol(text)
		require.NoError(t, err, text)
		require.Equal(t, want, p.String())
	}
	for _, text := range []string{"tcp", "icmp/8", "tcp/0", "tcp/65536", "sctp/1", "tcp/http", "80/tcp"} {
		_, err := ParseProtocol(text)
		require.ErrorContains(t, err, `"`+text+`"`)
	}
}

// TestJudge checks what is said of a path with two hosts, by the number of points at which the packet and its answer were seen.
func TestJudge(t *testing.T) {
	unknown := func(r *Result) { // no host claims the destination
		r.To.Peer, r.Hops = 0, r.Hops[:1]
		r.Hops[0].Points[1].Fault = "no host has the address"
	}
	for _, tt := range []struct {
		sent, answered int
		change         func(*Result, *outcome)
		arrived        bool
		want           string
	}{
		{4, 4, func(_ *Result, o *outcome) { o.Answer = time.Millisecond }, true, "answered after 1.00 ms"},
		{4, 4, func(_ *Result, o *outcome) { o.Answer, o.Refused = time.Millisecond, true }, true, "refused after 1.00 ms: nothing listens on tcp/80 in b"},
		{4, 4, nil, true, "arrived and was answered"},
		{4, 2, nil, true, "arrived, but the answer was DROPPED after host2, overlay x; trace the return path from b"},
		{4, 0, nil, true, "arrived at b, which did not reply; check the container's own firewall and routes"},
		{4, 0, func(r *Result, _ *outcome) { r.Number = capture.UDP }, true, "arrived at b, which did not reply; that is normal for many UDP services"},
		{3, 0, nil, false, "DROPPED between host2, overlay x and host2, container x: hint 3"},
		{1, 0, nil, false, "DROPPED between host1, container x and host1, overlay x: hint 1"},
		{0, 0, nil, false, "DROPPED in the container a: hint 0"},
		{1, 0, func(r *Result, _ *outcome) { r.Hops[0].Points[1].Fault = "no route" }, false, "DROPPED at host1, overlay x: no route"},
		{2, 0, func(r *Result, _ *outcome) { r.Hops[1] = Hop{Host: "host2", Silent: "cannot report"} }, false, "DROPPED at host2 or after it: cannot report"},
		{4, 0, func(r *Result, _ *outcome) { r.OnlyARP = true }, false, "NOT SENT: b does not answer ARP requests"},
		{2, 0, func(r *Result, _ *outcome) { r.OnlyARP = true }, false,
			"NOT SENT: the ARP request was dropped between host1, overlay x and host2, overlay x: hint 2"},
		{1, 0, func(r *Result, o *outcome) { unknown(r); o.Answer = time.Millisecond }, true, "answered after 1.00 ms"},
		{1, 4, func(r *Result, _ *outcome) { unknown(r) }, true, "arrived and was answered"},
		{1, 0, func(r *Result, _ *outcome) { unknown(r) }, false, "DROPPED at host1, overlay x: no host has the address"},
		{1, 0, func(r *Result, _ *outcome) { unknown(r); r.Number = capture.UDP }, false,
			"UNCONFIRMED: last seen at host1, container x; no host reports on the rest of the path, and UDP needs no reply"},
		{0, 0, func(_ *Result, o *outcome) { o.Error = "no buffer" }, false, "NOT SENT: no buffer"},
	} {
		r := Result{From: Endpoint{Name: "a"}, To: Endpoint{Name: "b", Peer: 2}, Protocol: Protocol{capture.TCP, 80}, Hops: []Hop{{Host: "host1"}, {Host: "host2"}}}
		for i, kind := range []Kind{Container, Overlay, Overlay, Container} {
			p := Point{Kind: kind, Name: "x", Visible: true, Sent: never, Answered: never, Hint: "hint " + string(rune('0'+i))}
			if i < tt.sent {
				p.Sent = time.Duration(i)
			}
			if i >= 4-tt.answered {
				p.Answered = time.Duration(8 - i)
			}
			r.Hops[i/2].Points = append(r.Hops[i/2].Points, p)
		}
		var o outcome
		if tt.change != nil {
			tt.change(&r, &o)
		}
		r.judge(o)
		require.Equal(t, tt.want, r.Summary)
		require.Equal(t, tt.arrived, r.Arrived, tt.want)
		var out bytes.Buffer
		require.NoError(t, r.Write(&out))
		require.Contains(t, out.String(), tt.want+"\n\na")
		if r.Arrived {
			require.NotContains(t, out.String(), "DROPPED: ")
		}
	}
}
