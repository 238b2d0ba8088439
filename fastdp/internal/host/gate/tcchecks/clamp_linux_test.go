package tcchecks

import (
	"net"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// A segment describes a TCP segment. The zero value is an IPv4 SYN whose only option is the MSS.
type segment struct {
	ipv6, noSYN, udp bool
	fragment         uint16
	ipOptions        []layers.IPv4Option
	before           []layers.TCPOption // precede the MSS
	inPayload        bool               // the bytes of the MSS option are data
}

func (s segment) frame(t *testing.T, mss uint16) []byte {
	mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	ether := &layers.Ethernet{SrcMAC: mac, DstMAC: mac, EthernetType: layers.EthernetTypeIPv4}
	protocol := layers.IPProtocolTCP
	if s.udp {
		protocol = layers.IPProtocolUDP
	}
	var ip gopacket.NetworkLayer = &layers.IPv4{
		Version: 4, Protocol: protocol, FragOffset: s.fragment, Options: s.ipOptions, SrcIP: net.IP{10, 0, 0, 1}, DstIP: net.IP{10, 0, 0, 2},
	}
	if s.ipv6 {
		ether.EthernetType = layers.EthernetTypeIPv6
		ip = &layers.IPv6{Version: 6, NextHeader: protocol, SrcIP: net.ParseIP("fd00::1"), DstIP: net.ParseIP("fd00::2")}
	}
	tcp := &layers.TCP{SrcPort: 1, DstPort: 2, SYN: !s.noSYN}
	option := []byte{layers.TCPOptionKindMSS, 4, byte(mss >> 8), byte(mss)}
	var payload gopacket.Payload
	if s.inPayload {
		payload = option
	} else {
		tcp.Options = append(slices.Clone(s.before), layers.TCPOption{OptionType: layers.TCPOptionKindMSS, OptionData: option[2:]})
	}
	require.NoError(t, tcp.SetNetworkLayerForChecksum(ip))
	b := gopacket.NewSerializeBuffer()
	options := gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}
	require.NoError(t, gopacket.SerializeLayers(b, options, ether, ip.(gopacket.SerializableLayer), tcp, payload))
	return b.Bytes()
}

func TestClamp(t *testing.T) {
	if !labtest.RequireKernel(t, lab.EBPF) {
		return
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: Clamp(1376), License: "Apache-2.0"})
	require.NoError(t, err)
	defer program.Close()
	run := func(frame []byte) []byte {
		result, out, err := program.Test(frame)
		require.NoError(t, err)
		require.Equal(t, resultNext, result)
		return out
	}
	nop := layers.TCPOption{OptionType: layers.TCPOptionKindNop}
	timestamps := layers.TCPOption{OptionType: layers.TCPOptionKindTimestamps, OptionData: []byte{2, 4, 9, 9, 2, 4, 9, 9}}
	routerAlert := layers.IPv4Option{OptionType: 148, OptionLength: 4, OptionData: []byte{0, 0}}
	for name, tt := range map[string]struct {
		segment
		mss, want uint16
	}{
		"IPv4":           {segment{}, 1460, 1336},
		"IPv6":           {segment{ipv6: true}, 1440, 1316},
		"one too many":   {segment{}, 1337, 1336},
		"small":          {segment{}, 1279, 1279},
		"IP options":     {segment{ipOptions: []layers.IPv4Option{routerAlert}}, 65535, 1336},
		"later option":   {segment{before: []layers.TCPOption{nop, nop, timestamps}}, 1460, 1336},
		"odd offset":     {segment{before: slices.Repeat([]layers.TCPOption{nop}, 7)}, 8960, 1336},
		"after the end":  {segment{before: []layers.TCPOption{{OptionType: layers.TCPOptionKindEndList}}}, 1460, 1460},
		"payload":        {segment{inPayload: true}, 1460, 1460},
		"no SYN":         {segment{noSYN: true}, 1460, 1460},
		"later fragment": {segment{fragment: 1}, 1460, 1460},
		"UDP":            {segment{udp: true}, 1460, 1460},
		"UDP in IPv6":    {segment{udp: true, ipv6: true}, 1460, 1460},
	} {
		require.Equal(t, tt.frame(t, tt.want), run(tt.frame(t, tt.mss)), name)
	}
	whole := segment{ipv6: true}.frame(t, 1440)
	for size := len(whole) - tcpHeader - mssOption; size < len(whole); size++ {
		require.Equal(t, whole[:size], run(whole[:size]), "a truncated frame")
	}
}
