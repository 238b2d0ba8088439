package odptest_test

import (
	"context"
	"fmt"
	"log"
	"net"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// firewall lets the inside (port 1) open connections, and admits only their replies from the outside (port 2).
var firewall = []struct{ match, actions string }{
	{"recirc_id(0),eth_type(0x0800)", "ct(zone=1),recirc(1)"},
	{"recirc_id(1),in_port(1),ct_state(+trk+new),eth_type(0x0800)", "ct(commit,zone=1),2"},
	{"recirc_id(1),in_port(1),ct_state(+trk-new+est)", "2"},
	{"recirc_id(1),in_port(2),ct_state(+trk+est+rpl)", "1"},
	{"recirc_id(1),in_port(2),ct_state(+trk-est)", "drop"},
}

// Test a stateful firewall: the same frame from the outside is dropped at first, and passes once it is a reply.
func Example_statefulFirewall() {
	ctx, kernel := context.Background(), odptest.New()
	c, err := odp.Open(ctx, odp.Config{Dial: kernel.Dial})
	check(err)
	defer c.Close()

	dp, err := c.CreateDatapath(ctx, odp.DatapathSpec{Name: "dp0"})
	check(err)
	for _, name := range []string{"inside", "outside"} {
		_, err := c.CreateVport(ctx, dp.Index, odp.VportSpec{Name: name, Type: odp.Netdev})
		check(err)
	}

	for _, rule := range firewall {
		match, err := odp.ParseMatch(rule.match)
		check(err)
		actions, err := odp.ParseActions(rule.actions)
		check(err)
		check(c.CreateFlow(ctx, dp.Index, odp.Flow{Match: match, Actions: actions}))
	}

	send := func(name, port string, frame []byte) {
		result, err := kernel.Inject(port, frame)
		check(err)
		fmt.Printf("%s passes: %t\n", name, len(result.Outputs) > 0)
	}
	client, server := net.IP{10, 0, 0, 1}, net.IP{192, 0, 2, 1}
	send("unsolicited packet", "outside", udpFrame(server, 53, client, 4000))
	send("query", "inside", udpFrame(client, 4000, server, 53))
	send("reply", "outside", udpFrame(server, 53, client, 4000))
	send("packet to another port", "outside", udpFrame(server, 53, client, 4001))
	// Output:
	// unsolicited packet passes: false
	// query passes: true
	// reply passes: true
	// packet to another port passes: false
}

// udpFrame returns a frame with correct lengths and checksums, which connection tracking verifies.
func udpFrame(src net.IP, srcPort layers.UDPPort, dst net.IP, dstPort layers.UDPPort) []byte {
	mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	eth := &layers.Ethernet{SrcMAC: mac, DstMAC: mac, EthernetType: layers.EthernetTypeIPv4}
	ip := &layers.IPv4{Version: 4, TTL: 64, Protocol: layers.IPProtocolUDP, SrcIP: src, DstIP: dst}
	udp := &layers.UDP{SrcPort: srcPort, DstPort: dstPort}
	check(udp.SetNetworkLayerForChecksum(ip))

	buf := gopacket.NewSerializeBuffer()
	check(gopacket.SerializeLayers(buf, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, eth, ip, udp))
	return buf.Bytes()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
