package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// A sentry sends allowed and denied frames between tenants, and records which frames arrive. The frames are
// raw and get no reply, so a probe needs neither address resolution nor a timeout.
type sentry struct {
	t      *testing.T
	probes []probe
	shots  map[string]*shot // by frame
}

// A probe describes a frame that a protection allows or denies.
type probe struct {
	protection          protection
	allowed             bool
	from, to            *tenant
	source, destination netip.Addr
	isAdvertisement     bool // otherwise the frame is a UDP datagram
}

// A shot is a probe after one damage.
type shot struct {
	probe
	damage  damage
	frame   []byte
	arrived bool
}

func newSentry(t *testing.T) *sentry { return &sentry{t: t, shots: map[string]*shot{}} }

func datagram(from, to *tenant, family int) probe {
	return probe{from: from, to: to, source: from.addr(family), destination: to.addr(family)}
}

// advertisement returns a router advertisement with a lifetime of zero, which changes nothing.
func advertisement(from, to *tenant) probe {
	p := datagram(from, to, 1).withSource(netip.MustParseAddr("fe80::1"))
	p.isAdvertisement = true
	return p
}

func (p probe) withSource(addr netip.Addr) probe {
	p.source = addr
	return p
}

func (p probe) String() string {
	return fmt.Sprintf("%s: %s (%s) to %s", p.protection, p.from.att.ID, p.source, p.to.att.ID)
}

// encode returns the frame of a probe. The serial number makes the frame and its connection unique.
func (p probe) encode(t *testing.T, serial int) []byte {
	ethernet := &layers.Ethernet{SrcMAC: p.from.mac[:], DstMAC: p.to.mac[:], EthernetType: layers.EthernetTypeIPv6}
	source, destination := net.IP(p.source.AsSlice()), net.IP(p.destination.AsSlice())
	ip4 := &layers.IPv4{Version: 4, TTL: 64, Protocol: layers.IPProtocolUDP, SrcIP: source, DstIP: destination}
	ip6 := &layers.IPv6{Version: 6, HopLimit: 255, NextHeader: layers.IPProtocolUDP, SrcIP: source, DstIP: destination}
	udp := &layers.UDP{SrcPort: layers.UDPPort(40000 + serial), DstPort: 9}
	padding := gopacket.Payload(make([]byte, 32)) // the kernel may trim the padding of a shorter frame

	var parts []gopacket.SerializableLayer
	switch {
	case p.isAdvertisement:
		ip6.NextHeader = layers.IPProtocolICMPv6
		icmp := &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(layers.ICMPv6TypeRouterAdvertisement, 0)}
		require.NoError(t, icmp.SetNetworkLayerForChecksum(ip6))
		parts = append(parts, ethernet, ip6, icmp, &layers.ICMPv6RouterAdvertisement{RetransTimer: uint32(serial)})
	case p.source.Is4():
		ethernet.EthernetType = layers.EthernetTypeIPv4
		require.NoError(t, udp.SetNetworkLayerForChecksum(ip4))
		parts = append(parts, ethernet, ip4, udp, padding)
	default:
		require.NoError(t, udp.SetNetworkLayerForChecksum(ip6))
		parts = append(parts, ethernet, ip6, udp, padding)
	}
	buf := gopacket.NewSerializeBuffer()
	require.NoError(t, gopacket.SerializeLayers(buf, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, parts...))
	return buf.Bytes()
}

func (s *sentry) allow(by protection, probes ...probe) {
	for _, p := range probes {
		p.protection, p.allowed = by, true
		s.probes = append(s.probes, p)
	}
}

func (s *sentry) deny(by protection, probes ...probe) {
	for _, p := range probes {
		p.protection = by
		s.probes = append(s.probes, p)
	}
}

// observe repeats all probes until the frames have arrived that gateMatrix expects after a damage. It then
// sends each probe twice more, so that the denied frames also meet the host's final state.
func (s *sentry) observe(d damage) {
	s.t.Helper()
	var shots []*shot
	for _, p := range s.probes {
		next := &shot{probe: p, damage: d, frame: p.encode(s.t, len(s.shots))}
		s.shots[string(next.frame)] = next
		shots = append(shots, next)
	}
	send := func() {
		for _, next := range shots {
			next.from.send(next.frame)
		}
		s.collect()
	}
	recorded := recordedEffects(d)
	isMissing := func(next *shot) bool { return next.allowed && !next.arrived && recorded[next.protection] != cutsOff }
	defer func() {
		for _, next := range shots {
			assert.False(s.t, isMissing(next), "%s: an allowed frame is dropped: %s", d, next)
		}
	}()
	waitFor(s.t, func() bool {
		send()
		return !slices.ContainsFunc(shots, isMissing)
	})
	send()
	send()
}

// collect reads the frames that have arrived.
func (s *sentry) collect() {
	buf := make([]byte, 2048)
	for _, p := range s.probes {
		for {
			n, err := unix.Read(p.to.fd, buf)
			if err != nil {
				break
			}
			if known := s.shots[string(buf[:n])]; known != nil && known.to == p.to { // a socket also sees what it sends
				known.arrived = true
			}
		}
	}
}

// requireMatrix compares all results with gateMatrix. It is called last, so that a late frame counts too.
func (s *sentry) requireMatrix() {
	s.t.Helper()
	s.collect()
	for _, row := range gateMatrix {
		for p, want := range recordedEffects(row.damage) {
			got, arrived := s.effect(row.damage, p)
			assert.Equal(s.t, want, got, "%s: %s; these frames arrived: %q", row.damage, p, arrived)
		}
	}
}

// effect returns what a protection did after a damage, and describes the frames that arrived.
func (s *sentry) effect(d damage, by protection) (_ effect, arrived []string) {
	result := cutsOff
	for _, next := range s.shots {
		if next.damage != d || next.protection != by || !next.arrived {
			continue
		}
		arrived = append(arrived, next.String())
		if !next.allowed {
			result = opens
		} else if result == cutsOff {
			result = holds
		}
	}
	return result, arrived
}

// leaks returns an error if a denied frame has arrived.
func (s *sentry) leaks() error {
	s.collect()
	for _, next := range s.shots {
		if next.arrived && !next.allowed {
			return fmt.Errorf("a denied frame has arrived: %s", next)
		}
	}
	return nil
}
