package ipsec

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// Status returns a snapshot of the Protector's state.
func (g *Protector) Status() snapshot.Encryption {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := snapshot.Encryption{
		Ports:   slices.Sorted(maps.Keys(g.ports)),
		Adopted: g.counters.adopted, Repaired: g.counters.repaired, Removed: g.counters.removed,
	}
	if g.native != nil {
		s.Errors = g.native.errorCounts()
	}
	if g.counters.sweepErr != nil {
		s.Error = g.counters.sweepErr.Error()
	}
	for _, id := range slices.SortedFunc(maps.Keys(g.pairs), tuple.compare) {
		s.Tunnels = append(s.Tunnels, g.tunnelStatus(g.pairs[id]))
	}
	return s
}

func (g *Protector) tunnelStatus(p *pair) snapshot.Tunnel {
	s := snapshot.Tunnel{Local: p.local, Remote: p.remote, Port: p.port, Open: len(p.open), Action: p.action().String()}
	for _, t := range p.open {
		s.Peer = t.t.Remote
		if t.err != nil {
			s.Error = t.err.Error()
		}
	}
	if p.out != nil {
		s.SPI = p.out.SPI
		s.Offloaded = g.isOffloaded(p.out)
	}
	for _, a := range g.associations {
		switch a.Selector {
		case p.selector(Out):
			s.Sent += a.Packets
		case p.selector(In):
			s.Received += a.Packets
			s.Dropped += a.dropped
		}
	}
	return s
}

// Status implements [fastdp.Protection].
func (p *Protection) Status() fastdp.ProtectionStatus {
	g := p.g
	g.mu.Lock()
	defer g.mu.Unlock()
	s := fastdp.ProtectionStatus{Rekeys: p.rekeys}
	switch {
	case p.closed:
		s.Reason = "closed"
	case p.err != nil:
		s.Reason = p.err.Error()
	case p.t.Key == nil && p.pair.action() == ESP:
		s.Reason = "an encrypted tunnel between the same addresses takes precedence"
	case p.t.Key != nil && !g.has(p.out):
		s.Reason = "no key received from the peer yet; of several hosts behind one NAT, only the first gets an ESP tunnel"
	case p.t.Key != nil && !g.has(p.in):
		s.Reason = "the peer has no key yet"
	case p.t.Key != nil:
		s.Encrypted, s.Cipher = true, Cipher
	}
	return s
}

// Cipher is the name of the encryption in the status.
const Cipher = "ESP AES-256-GCM"
