package hostnet_test

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port"
)

const burstSize = 32

var remoteMAC = net.HardwareAddr{2, 0, 0, 0, 0, 99}

// A sniffer reads the frames from remoteMAC with a packet socket, as a sandbox does.
type sniffer struct {
	*os.File
	mac net.HardwareAddr // of its device
}

// sniff opens a sniffer in a namespace, or on the host if ns is nil.
func sniff(t *testing.T, ns *lab.Namespace, name string) (s sniffer) {
	open := func() error {
		link, err := net.InterfaceByName(name)
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}

		s = sniffer{os.NewFile(uintptr(fd), name), link.HardwareAddr}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: link.Index, Protocol: unix.ETH_P_ALL << 8})
	}

	if ns == nil {
		require.NoError(t, open())
	} else {
		require.NoError(t, ns.Do(open))
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// introduce makes the bridge learn the sniffer's address.
func (s sniffer) introduce(t *testing.T) {
	frame := make([]byte, 60)
	copy(frame, remoteMAC)
	copy(frame[6:], s.mac)
	copy(frame[12:], []byte{0x88, 0xb6})

	_, err := s.Write(frame)
	require.NoError(t, err)
}

// count reads one burst, and returns the number of frames in which it came.
func (s sniffer) count(t *testing.T) (frames int) {
	require.NoError(t, s.SetReadDeadline(time.Now().Add(time.Minute)))

	const headers = 14 + 20 + 8
	buf := make([]byte, 1<<16)
	for payload := 0; payload < burstSize; {
		n, err := s.Read(buf)
		require.NoError(t, err)
		if overlay.MAC(buf[6:]) == overlay.MAC(remoteMAC) {
			payload += (n - headers) / 100
			frames++
		}
	}
	return frames
}

// burst returns the frames of consecutive 100-byte datagrams.
func burst(t *testing.T, to net.HardwareAddr) (frames []overlay.Frame) {
	for id := range uint16(burstSize) {
		ethernet := &layers.Ethernet{SrcMAC: remoteMAC, DstMAC: to, EthernetType: layers.EthernetTypeIPv4}
		ip := &layers.IPv4{
			Version: 4, TTL: 64, Id: id, Protocol: layers.IPProtocolUDP,
			SrcIP: net.IP{10, 32, 0, 99}, DstIP: net.IP{10, 32, 0, 98},
		}
		udp := &layers.UDP{SrcPort: 1, DstPort: 2}
		require.NoError(t, udp.SetNetworkLayerForChecksum(ip))

		buf := gopacket.NewSerializeBuffer()
		options := gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}
		require.NoError(t, gopacket.SerializeLayers(buf, options, ethernet, ip, udp, gopacket.Payload(make([]byte, 100))))
		frames = append(frames, overlay.Frame{Data: buf.Bytes()})
	}
	return frames
}

func passesDatagramsOn(t *testing.T, port string) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	defer unix.Close(fd)

	active, err := ethtool.Active(fd, port, ethtool.UDPSegmentation)
	require.NoError(t, err)
	return active
}

// TestDatagramsCrossTheBridgeJoined: a burst from the overlay enters the bridge as one frame, but no
// receiver ever sees that frame.
func TestDatagramsCrossTheBridgeJoined(t *testing.T) {
	labtest.RequireTAP(t)
	h, _ := start(t, hostnet.Config{})
	if !kernelJoinsDatagrams(t) {
		t.Skip("TAP devices take UDP GSO frames since Linux 6.2")
	}

	// send returns the number of frames that entered the bridge.
	uplink := sniff(t, nil, "vethwe-tap")
	send := func(to sniffer) int {
		require.NoError(t, h.Port().(overlay.SegmentedPort).WriteFrames(burst(t, to.mac)))
		require.Equal(t, burstSize, to.count(t), "the receiver must get separate datagrams")
		return uplink.count(t)
	}
	awaitJoining := func(to sniffer) {
		deadline := time.Now().Add(time.Minute)
		for send(to) > 1 {
			require.True(t, time.Now().Before(deadline), "datagrams are never joined")
		}
	}

	busy := sniff(t, attach(t, h, "busy", "10.32.0.1/12"), device.DefaultInterface)
	attach(t, h, "idle", "10.32.0.2/12")
	busy.introduce(t)

	other := newNetNS(t)
	ip(t, nil, "link add foreign up master weave type veth peer name eth0 netns "+other.Path())
	t.Cleanup(func() { require.NoError(t, device.RemovePair("foreign")) })
	ip(t, other, "link set eth0 up")
	labtest.AwaitDevice(t, other, "eth0")
	foreign := sniff(t, other, "eth0")
	foreign.introduce(t)

	// The table handles one address after the other, so it has seen the foreign port when the container is ready.
	send(foreign)
	awaitJoining(busy)
	require.Equal(t, burstSize, send(foreign))
	require.True(t, passesDatagramsOn(t, "foreign"), "the port of another program is left alone")
	require.True(t, passesDatagramsOn(t, "idle"), "a port without bursts keeps its offload")

	// The host may route a frame anywhere. The bridge passes frames for its ports' own addresses to the host too.
	link, err := device.Lookup("busy")
	require.NoError(t, err)
	host := sniff(t, nil, "weave")
	host.mac = link.MAC
	for range 100 {
		require.Equal(t, burstSize, send(host))
	}
}

// kernelJoinsDatagrams reports whether a TAP device accepts the offloads for UDP.
func kernelJoinsDatagrams(t *testing.T) bool {
	tap, err := port.OpenTAP(port.TAPConfig{Name: "probe"})
	require.NoError(t, err)
	defer tap.Close()

	return tap.Status().Offloads["UDP segmentation"] == "in use"
}
