package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	defaultWait = 30 * time.Second
	findTime    = 2 * time.Second
	settle      = 200 * time.Millisecond // for packets that are on their way to a capture
	livePoll    = 300 * time.Millisecond
	maxHops     = 16
	maxPing     = 65507 + 28 // largest IPv4 packet with ICMP
)

// Trace runs a trace, which takes a few seconds. A live trace can take as long as r.Wait. A dropped
// packet is a result, not an error.
func (a *Agent) Trace(ctx context.Context, r Request) (result Result, err error) {
	if r.Size < 0 || r.Size > maxPing || r.Size > 0 && r.Number != capture.ICMP {
		return result, fmt.Errorf("invalid size %d: only icmp probes have a size, of at most %d bytes", r.Size, maxPing)
	}
	wait := cmp.Or(r.Wait, defaultWait)
	if wait < 0 || wait > maxWait-defaultWait {
		return result, fmt.Errorf("invalid wait time %v: the maximum is %v", wait, maxWait-defaultWait)
	}
	if result.From, err = a.locate(ctx, r.From); err != nil {
		return result, err
	}
	if result.From.Peer == 0 {
		return result, fmt.Errorf("cannot trace from %s: no host reports a container with that address", r.From)
	}
	if r.To, result.Service, err = a.chooseBackend(result.From, r.To, r.IPv6); err != nil {
		return result, err
	}
	if result.To, err = a.locateFrom(ctx, result.From, r.To); err != nil {
		return result, err
	}
	if r.IPv6 || result.From.Addr.Is6() || result.To.Addr.Is6() {
		for _, e := range []*Endpoint{&result.From, &result.To} {
			if e.Addr = cmp.Or(e.Addr6, e.Addr); !e.Addr.Is6() {
				return result, fmt.Errorf("cannot trace over IPv6: %s is an IPv4 endpoint", e)
			}
		}
	}
	if result.From.Addr == result.To.Addr {
		return result, errors.New("both ends are the same container")
	}
	result.Protocol = r.Protocol
	if result.To.Peer != 0 && result.From.Network != result.To.Network { // the sender has no route, so there is nothing to probe
		result.Summary = fmt.Sprintf("NOT SENT: %s is in %s and %s is in %s; networks are isolated from each other",
			result.From.Name, networkOf(result.From), result.To.Name, networkOf(result.To))
		return result, nil
	}
	if result.To.Peer == 0 && !a.followRoute(&result) {
		return result, nil
	}
	t := &run{agent: a, result: &result, request: watchRequest{
		ID: rand.Uint64(), From: result.From, To: result.To, Protocol: r.Protocol, Size: r.Size, Wait: wait + defaultWait/2,
	}}
	t.follow(ctx)
	if len(t.hosts) == 0 {
		return result, fmt.Errorf("%s does not respond: %s", result.From.Host, result.Hops[0].Silent)
	}
	o, err := t.observe(ctx, r.Live, wait)
	if err != nil {
		t.end(context.WithoutCancel(ctx))
		return result, err
	}
	result.judge(o)
	return result, nil
}

// locate finds an endpoint on any host. An address that no host has is an endpoint without a peer.
func (a *Agent) locate(ctx context.Context, text string) (Endpoint, error) {
	text = input.Trim(text)
	addr, notAddress := netip.ParseAddr(text)
	if notAddress == nil && (addr.Is4In6() || addr.Zone() != "") {
		return Endpoint{}, fmt.Errorf("%s is not a plain IPv4 or IPv6 address", text)
	}
	var silent []string
	var registered []netip.Addr
	found := a.find(text, match.Query(text), match.Attachments)
	if len(found) == 0 && notAddress != nil && a.Resolve != nil {
		registered = a.Resolve(text)
	}
	if len(registered) == 1 { // DNS also has names added later, and containers on hosts that cannot report
		return a.locate(ctx, registered[0].String())
	}
	if len(registered) == 2 && registered[0].Is4() && registered[1].Is6() {
		e, err := a.locate(ctx, registered[0].String())
		e.Addr6 = registered[1]
		return e, err
	}
	if len(found) == 0 {
		found, silent = a.ask(ctx, text)
	}
	if len(found) == 0 {
		for _, addr := range registered {
			found = append(found, Endpoint{Addr: addr})
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		var names []string
		for _, e := range found {
			names = append(names, e.String())
		}
		return Endpoint{}, fmt.Errorf("%q matches several containers (%s); use an address instead", text, strings.Join(names, ", "))
	case notAddress != nil && len(silent) > 0:
		return Endpoint{}, fmt.Errorf("no host has a container %q, but there was no response from %s", text, strings.Join(silent, ", "))
	case notAddress != nil:
		return Endpoint{}, fmt.Errorf("no host has a container %q", text)
	}
	return Endpoint{Addr: addr}, nil
}

// ask asks all other peers for an endpoint. If it finds none, silent has the hosts that did not answer. After findTime, one
// endpoint is enough: peers of Weave Net never answer.
func (a *Agent) ask(ctx context.Context, text string) (found []Endpoint, silent []string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, notAddress := netip.ParseAddr(text)
	var mu sync.Mutex
	enough := notAddress == nil // an address has one owner
	timer := time.AfterFunc(findTime, func() {
		mu.Lock()
		defer mu.Unlock()
		if enough = true; len(found) > 0 {
			cancel()
		}
	})
	defer timer.Stop()
	var calls sync.WaitGroup
	for _, m := range a.Bus.Members() {
		if m.Name == a.Bus.Self().Name {
			continue
		}
		calls.Go(func() {
			var list []Endpoint
			err := a.RPC.Call(ctx, m.Name, methodFind, text, &list)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent = append(silent, a.name(m.Name))
			}
			if found = append(found, list...); enough && len(found) > 0 {
				cancel()
			}
		})
	}
	calls.Wait()
	slices.Sort(silent)
	slices.SortFunc(found, func(x, y Endpoint) int { return x.Addr.Compare(y.Addr) })
	return found, silent
}

// run is one run of a trace.
type run struct {
	agent   *Agent
	result  *Result
	request watchRequest
	hosts   []watchedHost
}

// watchedHost is a host that watches for the packet.
type watchedHost struct {
	hop   int // index in the result
	peer  peer.Name
	ahead time.Duration // of its clock to ours
}

// follow asks the hosts on the path, from the first to the last, for their decisions.
func (t *run) follow(ctx context.Context) {
	at, r := t.result.From.Peer, t.request
	for range maxHops {
		hop := Hop{Peer: at, Host: t.agent.name(at)}
		var reply watchReply
		asked := time.Now()
		err := t.agent.RPC.Call(ctx, at, methodWatch, r, &reply)
		if err == nil {
			hop.Points = reply.Points
			ahead := (reply.Received.Sub(asked) + time.Until(reply.Sent)) / 2 // as in NTP
			t.hosts = append(t.hosts, watchedHost{len(t.result.Hops), at, ahead})
		} else {
			hop.Silent = daemonrpc.Silence(err)
			if at != t.result.To.Peer {
				reply.Next = t.result.To.Peer // hosts between them are not known
			}
		}
		t.result.Hops = append(t.result.Hops, hop)
		if reply.Next == 0 || slices.ContainsFunc(t.result.Hops, func(h Hop) bool { return h.Peer == reply.Next }) {
			return
		}
		r.Previous, r.Sealed, at = at, r.Sealed || reply.Sealed, reply.Next
	}
}

// observe sends a probe, or waits for a packet, and notes when it was seen.
func (t *run) observe(ctx context.Context, live bool, wait time.Duration) (o outcome, err error) {
	if live {
		if err := t.forget(ctx); err != nil {
			return o, err
		}
		if o.Flow, err = t.await(ctx, wait); err != nil {
			return o, err
		}
	} else if o, err = t.probe(ctx); err != nil {
		return o, err
	}
	if err := backoff.Sleep(ctx, settle+2*o.Answer); err != nil { // a busy host or a slow link needs more
		return o, err
	}
	seen := make([][]sighting, len(t.hosts))
	for i, h := range t.hosts {
		if err := t.agent.RPC.Call(ctx, h.peer, methodSeen, seenRequest{ID: t.request.ID, End: true}, &seen[i]); err != nil {
			t.result.Hops[h.hop].Silent = err.Error()
		}
	}
	t.note(o.Flow, seen)
	return o, nil
}

// probe has the first host send a probe, and a second one if nothing left the container. That happens if the
// kernel has just sent its last ARP request for an earlier packet, and drops the probe along with that packet.
func (t *run) probe(ctx context.Context) (o outcome, err error) {
	_ = t.forget(ctx) // a host that fails here fails again when it is asked for its packets
	send := func() (o outcome, err error) {
		err = t.agent.RPC.Call(ctx, t.result.From.Peer, methodProbe, t.request, &o)
		return o, err
	}
	if o, err = send(); err != nil || o.Answer > 0 || o.Error != "" {
		return o, err
	}
	if _, left, err := t.poll(ctx, settle, func(s sighting) bool { return s.Flow.From == t.result.From.Addr }); left || err != nil {
		return o, nil
	}
	return send()
}

// end ends the watches of all hosts, which have room for few.
func (t *run) end(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, findTime)
	defer cancel()
	var calls sync.WaitGroup
	for _, h := range t.hosts {
		calls.Go(func() {
			_ = t.agent.RPC.Call(ctx, h.peer, methodSeen, seenRequest{ID: t.request.ID, End: true}, nil) // otherwise it ends by itself, later
		})
	}
	calls.Wait()
}

// forget has all hosts forget the packets that passed before the last host watched. The first host is the last one to forget, so that
// all others see what it sees afterwards.
func (t *run) forget(ctx context.Context) error {
	for _, h := range slices.Backward(t.hosts) {
		if err := t.agent.RPC.Call(ctx, h.peer, methodSeen, seenRequest{ID: t.request.ID, Forget: true}, nil); err != nil {
			return err
		}
	}
	return nil
}

// await waits for a packet that the first container sends to the second. It then gives the reply as
// much time as a probe's reply has; a missing reply is no error.
func (t *run) await(ctx context.Context, wait time.Duration) (f capture.Flow, err error) {
	// Captures report with some delay. Hosts may already have forgotten a packet that entered the
	// path before this moment, so only later packets at the first point count.
	since := time.Now().Add(t.hosts[0].ahead)
	entry := slices.IndexFunc(t.result.Hops[t.hosts[0].hop].Points, func(p Point) bool { return p.Visible })
	f, found, err := t.poll(ctx, wait, func(s sighting) bool {
		return s.Point == entry && !s.Time.Before(since) &&
			s.Flow.From == t.result.From.Addr && s.Flow.Protocol == t.result.Number && (t.result.Port == 0 || s.Flow.ToPort == t.result.Port)
	})
	if err != nil {
		return f, err
	}
	if !found {
		return f, fmt.Errorf("saw no %s packet from %s to %s within %v", t.result.Protocol, t.result.From, t.result.To, wait)
	}
	_, _, err = t.poll(ctx, probeTime, func(s sighting) bool { return s.Point == entry && s.Flow == f.Reverse() })
	return f, err
}

// poll waits until the first host has seen a matching packet, and returns the packet's flow.
func (t *run) poll(ctx context.Context, wait time.Duration, match func(sighting) bool) (f capture.Flow, found bool, err error) {
	for end := time.Now().Add(wait); time.Now().Before(end); {
		var seen []sighting
		if err := t.agent.RPC.Call(ctx, t.result.From.Peer, methodSeen, seenRequest{ID: t.request.ID}, &seen); err != nil {
			return f, false, err
		}
		if i := slices.IndexFunc(seen, match); i >= 0 {
			return seen[i].Flow, true, nil
		}
		if err := backoff.Sleep(ctx, livePoll); err != nil {
			return f, false, err
		}
	}
	return f, false, nil
}

// note sets the times at which the packet and its answer were seen.
func (t *run) note(f capture.Flow, seen [][]sighting) {
	at := func(i int, s sighting) time.Time { return s.Time.Add(-t.hosts[i].ahead) }
	firstOf := func(f capture.Flow) (first time.Time) {
		for i := range seen {
			for _, s := range seen[i] {
				if when := at(i, s); s.Flow == f && (first.IsZero() || when.Before(first)) {
					first = when
				}
			}
		}
		return first
	}
	first := firstOf(f)
	if first.IsZero() { // the container did not get so far: it asks for the MAC address
		f = capture.Flow{From: f.From, To: f.To, Protocol: capture.ARP}
		first = firstOf(f)
		t.result.OnlyARP = !first.IsZero()
	}
	for i := range seen {
		points := t.result.Hops[t.hosts[i].hop].Points
		for _, s := range seen[i] {
			if s.Point < 0 || s.Point >= len(points) {
				continue
			}
			p := &points[s.Point]
			since := max(0, at(i, s).Sub(first))
			switch s.Flow {
			case f:
				p.Sent = earliest(p.Sent, since)
			case f.Reverse():
				p.Answered = earliest(p.Answered, since)
			}
		}
	}
}

func earliest(a, b time.Duration) time.Duration {
	if a < 0 {
		return b
	}
	return min(a, b)
}
