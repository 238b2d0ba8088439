package nodetest_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const icmpv6 allow.Protocol = 58

// packets sends the first packets of connections with raw sockets, and compares their arrival with a decision.
type packets struct {
	t         *testing.T
	receivers sync.WaitGroup
	sockets   map[rawKey]*net.IPConn

	mu      sync.Mutex
	sent    uint16
	missing map[uint16]string // the allowed packets that have not arrived, by number
	denied  map[uint16]string
	leaked  []string
}

type rawKey struct {
	netns    string
	is4      bool
	protocol allow.Protocol
}

func newPackets(t *testing.T) *packets {
	p := &packets{t: t, sockets: map[rawKey]*net.IPConn{}, missing: map[uint16]string{}, denied: map[uint16]string{}}
	t.Cleanup(func() {
		for _, conn := range p.sockets {
			_ = conn.Close()
		}
		p.receivers.Wait()
	})
	return p
}

// inNamespace calls f in a namespace, or in the host's namespace if netns is empty.
func inNamespace(netns string, f func() error) error {
	if netns == "" {
		return f()
	}
	return namespace.Do(netns, f)
}

func (p *packets) listen(netns string) {
	for family, icmp := range map[string]allow.Protocol{"ip4": allow.ICMP, "ip6": icmpv6} {
		for _, protocol := range []allow.Protocol{allow.TCP, allow.UDP, allow.SCTP, icmp} {
			require.NoError(p.t, inNamespace(netns, func() error {
				conn, err := net.ListenIP(fmt.Sprintf("%s:%d", family, protocol), nil)
				if err == nil {
					p.sockets[rawKey{netns, family == "ip4", protocol}] = conn
					p.receivers.Go(func() { p.receive(conn, protocol == icmp) })
				}
				return err
			}))
		}
	}
}

const echoRequest, echoRequest6 = 8, 128

func (p *packets) receive(conn *net.IPConn, isICMP bool) {
	packet := make([]byte, 2048)
	for n, _, err := conn.ReadFrom(packet); err == nil; n, _, err = conn.ReadFrom(packet) {
		_, number, found := bytes.Cut(packet[:n], []byte(probeMark))
		if !found || isICMP && packet[0] != echoRequest && packet[0] != echoRequest6 { // replies and errors repeat the payload
			continue
		}
		p.mu.Lock()
		delete(p.missing, binary.BigEndian.Uint16(number))
		if text, leak := p.denied[binary.BigEndian.Uint16(number)]; leak {
			p.leaked = append(p.leaked, text)
		}
		p.mu.Unlock()
	}
}

// send sends a packet with a source port of its own, so that conntrack never takes it for a part of another connection.
func (p *packets) send(netns string, c allow.Connection, d allow.Decision) {
	p.mu.Lock()
	p.sent++
	number := p.sent
	map[bool]map[uint16]string{false: p.missing, true: p.denied}[d.Denied][number] = fmt.Sprint(c, ": ", d.Reason)
	p.mu.Unlock()
	_, err := p.sockets[rawKey{netns, c.Source.Is4(), c.Protocol}].WriteToIP(firstPacket(c, number), &net.IPAddr{IP: c.Destination.AsSlice()})
	if !d.Denied { // the host's own denied packets fail with EPERM
		require.NoError(p.t, err, c)
	}
}

func firstPacket(c allow.Connection, number uint16) []byte {
	be := binary.BigEndian
	payload := be.AppendUint16([]byte(probeMark), number)
	ports := be.AppendUint16(be.AppendUint16(nil, 10000+number), c.Port)
	var header []byte
	var checksumAt int
	switch c.Protocol {
	case allow.TCP:
		header, checksumAt = append(ports, 0, 0, 0, 1, 0, 0, 0, 0, 5<<4, 0x02, 0xff, 0xff, 0, 0, 0, 0), 16
	case allow.UDP:
		header, checksumAt = append(ports, 0, byte(8+len(payload)), 0, 0), 6
	case allow.SCTP: // without a valid chunk, conntrack considers the packet invalid, which must make no difference
		return slices.Concat(ports, make([]byte, 8), payload)
	case allow.ICMP:
		packet := slices.Concat([]byte{echoRequest, 0, 0, 0}, ports, payload)
		be.PutUint16(packet[2:], checksum(packet))
		return packet
	default: // the kernel computes the checksum of ICMPv6
		return slices.Concat([]byte{echoRequest6, 0, 0, 0}, ports, payload)
	}
	packet := append(header, payload...)
	be.PutUint16(packet[checksumAt:], checksum(slices.Concat(c.Source.AsSlice(), c.Destination.AsSlice(), []byte{0, byte(c.Protocol), 0, byte(len(packet))}, packet)))
	return packet
}

// verify waits for the allowed packets. A denied packet that arrives after them is caught by the next call.
func (p *packets) verify(history []string) {
	require.EventuallyWithT(p.t, func(t *assert.CollectT) {
		p.mu.Lock()
		defer p.mu.Unlock()
		assert.Empty(t, p.missing, "allowed, but lost")
	}, 10*time.Second, time.Millisecond, "%q", history)
	p.mu.Lock()
	defer p.mu.Unlock()
	require.Empty(p.t, p.leaked, "denied, but arrived; %q", history)
}
