package e2e

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
)

// A wireProtocol is the outermost protocol of a packet on the underlay.
type wireProtocol string

const (
	wireSleeve wireProtocol = "sleeve"
	wireVXLAN  wireProtocol = "VXLAN"
	wireESP    wireProtocol = "ESP"
	wireICMP   wireProtocol = "ICMP"
	wireOther  wireProtocol = "other"
	wireAny    wireProtocol = "any"
)

// An underlayHop is one direction of the traffic between two hosts.
type underlayHop struct {
	from, to netip.Addr
	wire     wireProtocol
}

func (h underlayHop) String() string { return fmt.Sprintf("%s from %s to %s", h.wire, h.from, h.to) }

// parsePacket classifies a packet that starts with its network header, and returns what follows that header.
// The result has at least eight bytes, unless the protocol is wireOther.
func parsePacket(p []byte) (h underlayHop, transport []byte) {
	const plainIPv4 = 0x45 // the version, and a header without options
	var protocol byte
	firstFragment := true
	switch {
	case len(p) >= 28 && p[0] == plainIPv4:
		h.from = netip.AddrFrom4([4]byte(p[12:]))
		h.to = netip.AddrFrom4([4]byte(p[16:]))
		protocol, transport = p[9], p[20:]
		firstFragment = binary.BigEndian.Uint16(p[6:])&0x1fff == 0
	case len(p) >= 48 && p[0]>>4 == 6:
		h.from = netip.AddrFrom16([16]byte(p[8:]))
		h.to = netip.AddrFrom16([16]byte(p[24:]))
		protocol, transport = p[6], p[40:]
	default:
		return underlayHop{wire: wireOther}, nil
	}

	hasUDPHeader := protocol == unix.IPPROTO_UDP && firstFragment
	switch port := binary.BigEndian.Uint16(transport[2:]); {
	case protocol == unix.IPPROTO_ESP:
		h.wire = wireESP
	case protocol == unix.IPPROTO_ICMP, protocol == unix.IPPROTO_ICMPV6:
		h.wire = wireICMP
	case hasUDPHeader && port == 6783:
		h.wire = wireSleeve
	case hasUDPHeader && port == 6784:
		h.wire = wireVXLAN
	default:
		h.wire = wireOther
	}
	return h, transport
}

func hopOf(p []byte) underlayHop {
	h, _ := parsePacket(p)
	return h
}

// maxHeaders is the largest length of the inner and outer headers of a datagram on the underlay.
const maxHeaders = 200

// countHops counts the packets that have the right size to carry a UDP payload of the given size. Each
// packet counts for its own protocol and for wireAny.
func countHops(packets [][]byte, payload int) map[underlayHop]int {
	counts := map[underlayHop]int{}
	for _, p := range packets {
		// A busy sleeve2 link puts several frames into one datagram, so its packets have no upper size.
		if h := hopOf(p); len(p) > payload && (len(p) <= payload+maxHeaders || h.wire == wireSleeve) {
			counts[h]++
			counts[underlayHop{h.from, h.to, wireAny}]++
		}
	}
	return counts
}

// countFlows counts the packets of a hop by the four bytes after the IP header: the UDP ports, or ESP's SPI.
func countFlows(packets [][]byte, hop underlayHop) map[[4]byte]int {
	counts := map[[4]byte]int{}
	for _, p := range packets {
		if h, transport := parsePacket(p); h == hop {
			counts[[4]byte(transport)]++
		}
	}
	return counts
}

// countRepeatedESP counts the ESP packets with the SPI and the sequence number of an earlier packet. The
// sequence number is the nonce of AES-GCM, so a repetition would reveal plaintext. With the ESP offload, that
// depends on the kernel's reserving a number for each segment of a GSO packet.
func countRepeatedESP(packets [][]byte) (repeated int) {
	type id struct {
		hop    underlayHop
		header [8]byte
	}

	seen := map[id]bool{}
	for _, p := range packets {
		hop, transport := parsePacket(p)
		if hop.wire != wireESP {
			continue
		}

		key := id{hop, [8]byte(transport)}
		if seen[key] {
			repeated++
		}
		seen[key] = true
	}
	return repeated
}

// An underlayWatcher records every packet that enters a switch. It captures there, and not on the hosts,
// because a host's packet sockets also see packets after decryption.
type underlayWatcher struct {
	fd          int
	smallBuffer bool // only root may exceed net.core.rmem_max
	secrets     []net.HardwareAddr

	mu       sync.Mutex // guards the fields below
	buf      [1 << 17]byte
	recorded [][]byte
	err      error
}

func newUnderlayWatcher(t *testing.T, sw *lab.Switch) *underlayWatcher {
	const (
		allProtocols = unix.ETH_P_ALL << 8 // network byte order
		bufferSize   = 128 << 20           // holds the packets of the busiest scenario even if the reader stalls
	)
	w := new(underlayWatcher)
	require.NoError(t, sw.Do(func() (err error) {
		w.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, allProtocols)
		return err
	}))
	var reader sync.WaitGroup
	t.Cleanup(func() {
		reader.Wait()
		_ = unix.Close(w.fd)
	})
	require.NoError(t, unix.SetsockoptInt(w.fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1))
	require.NoError(t, unix.SetsockoptInt(w.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bufferSize))
	w.smallBuffer = unix.SetsockoptInt(w.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, bufferSize) != nil
	reader.Go(func() { // reads in batches, because a wake-up for each packet is expensive in a guest
		for tick := time.Tick(100 * time.Millisecond); t.Context().Err() == nil; <-tick {
			w.packets()
		}
	})
	return w
}

// addSecret adds the MAC address of a container, which reveals its frames whatever their payload is.
func (w *underlayWatcher) addSecret(mac net.HardwareAddr) { w.secrets = append(w.secrets, mac) }

// packets returns all packets since the last call of takeReadable.
func (w *underlayWatcher) packets() [][]byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		n, err := unix.Read(w.fd, w.buf[:])
		if err != nil {
			if !errors.Is(err, unix.EAGAIN) {
				w.err = err
			}
			return w.recorded
		}
		w.recorded = append(w.recorded, bytes.Clone(w.buf[:n]))
	}
}

// takeReadable discards the recorded packets. It counts by hop the packets that are unencrypted VXLAN, or
// contain the marker or a secret MAC address. payloads is the number of packets with the marker.
func (w *underlayWatcher) takeReadable(t *testing.T) (leaks map[underlayHop]int, payloads int) {
	t.Helper()
	packets := w.packets()
	w.mu.Lock()
	w.recorded = slices.Clone(w.recorded[len(packets):])
	assert.NoError(t, w.err)
	w.mu.Unlock()

	stats, err := unix.GetsockoptTpacketStats(w.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	require.NoError(t, err)
	if !w.smallBuffer {
		assert.Zero(t, stats.Drops, "the watcher missed packets")
	} else if stats.Drops > 0 {
		t.Logf("the watcher missed %d of %d packets; run as root to check all packets", stats.Drops, stats.Packets)
	}

	assert.Zero(t, countRepeatedESP(packets), "ESP packets with a repeated sequence number")

	leaks = map[underlayHop]int{}
	for _, p := range packets {
		hop, marked := hopOf(p), bytes.Contains(p, []byte(payloadMarker))
		if marked {
			payloads++
		}
		if marked || hop.wire == wireVXLAN || slices.ContainsFunc(w.secrets, func(mac net.HardwareAddr) bool { return bytes.Contains(p, mac) }) {
			leaks[hop]++
		}
	}
	return leaks, payloads
}
