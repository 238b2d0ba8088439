package traffic

import (
	"cmp"
	"encoding/binary"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
)

const (
	maxPorts = 256
	maxPairs = 4096 // remembered between two calls of Rates
	maxTalks = 100  // returned
	enough   = 500  // samples a second: a port with more looks at half as many packets
	few      = 100  // and one with fewer at twice as many
	maxEvery = 1 << 12
	snapshot = 54 // Ethernet and IPv6 header
)

// Talk is the traffic from one address to another, or to a multicast group.
type Talk struct {
	From  netip.Addr `json:"from"`
	To    netip.Addr `json:"to"`
	Bytes uint64     `json:"bytes"` // per second, estimated from samples
}

// Talks measures the traffic from a host's containers to each destination address. It samples
// packets at the containers' ports, and lowers the sampling ratio as the packet rate grows. It is
// safe for concurrent use.
type Talks struct {
	log   *slog.Logger
	mu    sync.Mutex
	ports map[string]*port
	pairs map[pair]uint64 // bytes since the last call of Rates
	at    time.Time       // of that call
	last  []Talk
}

type pair struct{ from, to netip.Addr }

// port is the host's end of a container's interface.
type port struct {
	capture *capture.Capture
	every   uint32 // one of so many packets is looked at; a power of two
	samples int    // since the last call of Rates
}

// NewTalks returns a Talks that does not sample any ports yet.
func NewTalks(log *slog.Logger) *Talks {
	return &Talks{log: log, ports: map[string]*port{}, pairs: map[pair]uint64{}}
}

// sample is a filter for the headers of one in every IP packets that a port receives from its container.
func sample(every uint32) []bpf.Instruction {
	return []bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtType},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.PACKET_OUTGOING, SkipTrue: 7},
		bpf.LoadAbsolute{Off: 12, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IPV6, SkipTrue: 1},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.ETH_P_IP, SkipTrue: 4},
		bpf.LoadExtension{Num: bpf.ExtRand},
		bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: every - 1},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0, SkipTrue: 1},
		bpf.RetConstant{Val: snapshot},
		bpf.RetConstant{},
	}
}

// Rates returns the traffic since the previous call, largest first, and samples the named ports
// from now on. The first call returns nothing, and a call within half a second of the previous call
// returns the previous result. It must be called in the host's network namespace.
func (t *Talks) Rates(now time.Time, names []string) []Talk {
	t.mu.Lock()
	defer t.mu.Unlock()
	interval := now.Sub(t.at)
	if interval < minInterval {
		return t.last
	}
	t.follow(names)
	t.last = nil
	for p, n := range t.pairs {
		t.last = append(t.last, Talk{p.from, p.to, round(float64(n) / interval.Seconds())})
	}
	slices.SortFunc(t.last, func(a, b Talk) int {
		return cmp.Or(-cmp.Compare(a.Bytes, b.Bytes), a.From.Compare(b.From), a.To.Compare(b.To))
	})
	t.last = t.last[:min(len(t.last), maxTalks)]
	for _, p := range t.ports {
		p.adapt(interval)
	}
	clear(t.pairs)
	t.at = now
	return t.last
}

// follow opens and closes captures. The caller holds mu.
func (t *Talks) follow(names []string) {
	names = names[:min(len(names), maxPorts)]
	for name, p := range t.ports {
		if !slices.Contains(names, name) {
			_ = p.capture.Close() // it ends the goroutine
			delete(t.ports, name)
		}
	}
	for _, name := range names {
		if t.ports[name] != nil {
			continue
		}
		c, err := capture.Open(name, sample(1))
		if err != nil {
			t.log.Debug("port not sampled", "port", name, "err", err)
			continue
		}
		p := &port{capture: c, every: 1}
		t.ports[name] = p
		go t.read(p)
	}
}

func (t *Talks) read(p *port) {
	for {
		packet, err := p.capture.Read()
		if err != nil { // closed, or the device is gone
			t.forget(p)
			return
		}
		f, ok := addresses(packet.Data)
		if !ok {
			continue
		}
		t.mu.Lock()
		p.samples++
		if _, known := t.pairs[f]; known || len(t.pairs) < maxPairs {
			t.pairs[f] += uint64(packet.Length) * uint64(p.every)
		}
		t.mu.Unlock()
	}
}

// forget removes a port, so that one of the same name is opened again.
func (t *Talks) forget(p *port) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = p.capture.Close()
	maps.DeleteFunc(t.ports, func(_ string, other *port) bool { return other == p })
}

func addresses(frame []byte) (p pair, ok bool) {
	if len(frame) < 34 {
		return p, false
	}
	if binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_IPV6 {
		if len(frame) < snapshot {
			return p, false
		}
		p = pair{netip.AddrFrom16([16]byte(frame[22:])), netip.AddrFrom16([16]byte(frame[38:]))}
		// Every interface sends neighbour discovery and MLD messages, which are not the container's traffic.
		const hopByHop = 0
		control := frame[20] == hopByHop || frame[20] == unix.IPPROTO_ICMPV6 && frame[21] == 255
		return p, !control
	}
	return pair{netip.AddrFrom4([4]byte(frame[26:30])), netip.AddrFrom4([4]byte(frame[30:34]))}, true
}

// adapt changes how many packets are looked at, if there were too many or few.
func (p *port) adapt(interval time.Duration) {
	rate, every := float64(p.samples)/interval.Seconds(), p.every
	p.samples = 0
	for ; rate > enough && every < maxEvery; rate /= 2 {
		every *= 2
	}
	for ; rate < few && every > 1; rate = 2*rate + 1 {
		every /= 2
	}
	if every != p.every && p.capture.SetFilter(sample(every)) == nil {
		p.every = every
	}
}

// Close stops sampling until the next call to Rates.
func (t *Talks) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.follow(nil)
	clear(t.pairs)
	t.at, t.last = time.Time{}, nil
}
