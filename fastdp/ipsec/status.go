package ipsec

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh/peer"
)

// Status is a snapshot of a [Protector]. Packet counters are updated during each sweep.
type Status struct {
	Ports   []uint16       `json:"ports"` // guarded ports
	Tunnels []TunnelStatus `json:"tunnels,omitempty"`
	// Adopted, Repaired and Removed count the policies and associations that were adopted from a
	// previous run, repaired after another program changed them, and removed because they were
	// unused.
	Adopted  uint64 `json:"adopted"`
	Repaired uint64 `json:"repaired"`
	Removed  uint64 `json:"removed"`
	Error    string `json:"error,omitempty"` // error from the last sweep
	// Errors holds the kernel's current IPsec error counters by their names in /proc/net/xfrm_stat. They
	// include the errors of other programs in the network namespace. It is nil without CONFIG_XFRM_STATISTICS.
	Errors map[string]uint64 `json:"errors,omitempty"`
}

// TunnelStatus describes the state between two addresses.
type TunnelStatus struct {
	Local, Remote netip.Addr
	Port          uint16    `json:"port"`
	Peer          peer.Name `json:"peer,omitempty" metric:"label=peer"` // remote peer of the newest tunnel
	Open          int       `json:"open"`                               // number of open tunnels; 0 while the state is on hold
	Action        string    `json:"action"`
	SPI           uint32    `json:"spi,omitempty"` // SPI of outbound packets
	Sent          uint64    `json:"sent"`          // packets sent with the current associations
	Received      uint64    `json:"received"`
	// Dropped counts the packets for the current associations that arrived corrupted, or too late for the
	// replay window.
	Dropped uint64 `json:"dropped,omitempty"`
	// Offloaded is true once the current outbound association has sent a GSO packet with the kernel's ESP
	// offload, which is in the modules esp4_offload and esp6_offload. This package never loads them.
	Offloaded bool   `json:"offloaded,omitempty"`
	Error     string `json:"error,omitempty"`
}

// Status returns a snapshot of the Protector's state.
func (g *Protector) Status() Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := Status{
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

func (g *Protector) tunnelStatus(p *pair) TunnelStatus {
	s := TunnelStatus{Local: p.local, Remote: p.remote, Port: p.port, Open: len(p.open), Action: p.action().String()}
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
