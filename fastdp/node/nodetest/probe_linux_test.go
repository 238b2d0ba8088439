package nodetest_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// probeMark precedes the sender's network and the kind of the probe in each datagram.
const probeMark = "overweave probe "

// The ways in which a probe tries to reach another workload.
const (
	unicast   = "unicast"
	broadcast = "broadcast"
	routed    = "routed" // via the host
)

// traffic makes all workloads send probes to each other continuously, and records the probes that arrive. It uses
// packet sockets, so that neither the routes nor the firewall of a workload can hide a leak.
type traffic struct {
	t       *testing.T
	running sync.WaitGroup

	mu      sync.Mutex
	probers map[*prober]bool
	rounds  int
	step    string         // what the test is doing
	arrived map[string]int // within a network, by kind
	crossed map[string]int // between networks, by description
}

// A prober is the packet socket in one namespace.
type prober struct {
	socket  *os.File
	network string
	muted   bool

	// Set when the workload has been attached.
	workload node.Workload
	index    int
	hostMAC  net.HardwareAddr
}

func startTraffic(t *testing.T) *traffic {
	tr := &traffic{t: t, probers: map[*prober]bool{}, arrived: map[string]int{}, crossed: map[string]int{}}
	stop := make(chan struct{})
	tr.running.Go(func() {
		for tick := time.Tick(5 * time.Millisecond); ; tr.sendRound() {
			select {
			case <-tick:
			case <-stop:
				return
			}
		}
	})
	t.Cleanup(func() {
		close(stop)
		for _, p := range slices.Collect(maps.Keys(tr.probers)) {
			tr.remove(p)
		}
		tr.running.Wait()
	})
	return tr
}

// add starts to listen in a namespace that is about to join a network.
func (tr *traffic) add(netns, network string) *prober {
	p := &prober{network: network}
	require.NoError(tr.t, namespace.Do(netns, func() error {
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all))
		p.socket = os.NewFile(uintptr(fd), netns)
		return err
	}))
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.probers[p] = true
	tr.running.Go(func() { tr.receive(p) })
	return p
}

// attached makes a prober send, and be a target of the other probers.
func (tr *traffic) attached(p *prober, w node.Workload, hostMAC net.HardwareAddr) {
	var iface *net.Interface
	require.NoError(tr.t, namespace.Do(w.NetNS, func() (err error) { iface, err = net.InterfaceByName(w.Interface); return err }))
	tr.mu.Lock()
	defer tr.mu.Unlock()
	p.workload, p.index, p.hostMAC = w, iface.Index, hostMAC
}

// mute stops or resumes the probes from some probers. No probe is being sent when it returns.
func (tr *traffic) mute(muted bool, probers ...*prober) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, p := range probers {
		p.muted = muted
	}
}

// remove closes the socket of a prober, which would keep its namespace alive.
func (tr *traffic) remove(p *prober) {
	tr.mu.Lock()
	delete(tr.probers, p)
	tr.mu.Unlock()
	_ = p.socket.Close()
}

func (tr *traffic) receive(p *prober) {
	frame := make([]byte, 2048)
	for n, err := p.socket.Read(frame); err == nil; n, err = p.socket.Read(frame) {
		_, text, isProbe := bytes.Cut(frame[:n], []byte(probeMark))
		sender, kind, complete := strings.Cut(string(text), "/")
		if !isProbe || !complete {
			continue
		}
		tr.mu.Lock()
		if sender != p.network {
			tr.crossed[fmt.Sprintf("%s from %q to %q during %s", kind, sender, p.network, tr.step)]++
		} else if isDatagramFor(p.workload, frame[:n]) {
			tr.arrived[kind]++
		}
		tr.mu.Unlock()
	}
}

// isDatagramFor excludes the frames that a workload has sent itself, and the ICMP errors that quote them.
func isDatagramFor(w node.Workload, frame []byte) bool {
	protocol := frame[14+9]
	if frame[14]>>4 == 6 {
		protocol = frame[14+6]
	}
	return protocol == unix.IPPROTO_UDP && !bytes.Equal(frame[6:12], w.MAC)
}

func (tr *traffic) sendRound() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.rounds++
	for from := range tr.probers {
		for to := range tr.probers {
			if from == to || from.muted || from.index == 0 || to.index == 0 {
				continue
			}
			family := tr.rounds % 2 // the first two addresses are IPv4 and IPv6
			source, destination := from.workload.Addresses[family].Addr(), to.workload.Addresses[family].Addr()
			for kind, mac := range map[string]net.HardwareAddr{unicast: to.workload.MAC, broadcast: bytes.Repeat([]byte{0xff}, 6), routed: from.hostMAC} {
				payload := fmt.Sprintf("%s%s/%s IPv%d", probeMark, from.network, kind, 4+2*family)
				from.send(slices.Concat(mac, from.workload.MAC, datagram(source, destination, payload)))
			}
		}
	}
}

func (p *prober) send(frame []byte) {
	if raw, err := p.socket.SyscallConn(); err == nil {
		protocol := binary.NativeEndian.Uint16(frame[12:])
		// The test may have just removed the interface.
		_ = raw.Control(func(fd uintptr) {
			_ = unix.Sendto(int(fd), frame, 0, &unix.SockaddrLinklayer{Ifindex: p.index, Protocol: protocol})
		})
	}
}

// datagram returns the EtherType and the IP packet for a UDP datagram.
func datagram(source, destination netip.Addr, payload string) []byte {
	addrs, length := append(source.AsSlice(), destination.AsSlice()...), byte(8+len(payload))
	udp := append([]byte{0x9c, 0x40, 0, 9, 0, length, 0, 0}, payload...)
	binary.BigEndian.PutUint16(udp[6:], checksum(slices.Concat(addrs, []byte{0, unix.IPPROTO_UDP, 0, length}, udp)))
	if source.Is6() {
		return slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, length, unix.IPPROTO_UDP, 64}, addrs, udp)
	}
	header := append([]byte{0x45, 0, 0, 20 + length, 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0}, addrs...)
	binary.BigEndian.PutUint16(header[10:], checksum(header))
	return slices.Concat([]byte{0x08, 0x00}, header, udp)
}

func checksum(data []byte) uint16 {
	sum := 0
	for i, b := range data {
		sum += int(b) << (8 * (1 - i%2))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// begin names the step that the test starts.
func (tr *traffic) begin(step string) {
	tr.t.Helper()
	tr.t.Log(step)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.step = step
}

// flow waits until every workload has sent every kind of probe several times.
func (tr *traffic) flow() {
	rounds := func() int { tr.mu.Lock(); defer tr.mu.Unlock(); return tr.rounds }
	goal := rounds() + 6
	require.Eventually(tr.t, func() bool { return rounds() >= goal }, 30*time.Second, 5*time.Millisecond)
}

// verify checks that no probe has crossed between networks, although the given kinds have arrived within a network.
func (tr *traffic) verify(kinds ...string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	require.Empty(tr.t, tr.crossed)
	for _, kind := range kinds {
		require.Contains(tr.t, tr.arrived, kind+" IPv4")
		require.Contains(tr.t, tr.arrived, kind+" IPv6")
	}
}
