package netstack_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/netip"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// This example connects two stacks back to back. A real program passes its Port to vswitch.NewSwitch,
// which then reads and writes the frames.
func Example() {
	open := func(addr string) *netstack.Port {
		p, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix(addr)}})
		if err != nil {
			log.Fatal(err)
		}
		return p
	}
	server, client := open("10.32.0.1/12"), open("10.32.0.2/12")
	defer server.Close()
	defer client.Close()
	go copyFrames(server, client)
	go copyFrames(client, server)

	l, err := server.Listen("tcp", ":80")
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		if conn, err := l.Accept(); err == nil {
			fmt.Fprint(conn, "hello from ", conn.LocalAddr())
			conn.Close()
		}
	}()

	conn, err := client.DialContext(context.Background(), "tcp", "10.32.0.1:80")
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	greeting, err := io.ReadAll(conn)
	fmt.Println(string(greeting), err)
	// Output: hello from 10.32.0.1:80 <nil>
}

// copyFrames acts as one direction of a cable until a port is closed.
func copyFrames(to, from *netstack.Port) {
	const ethernetHeader = 14
	bufs, sizes := [][]byte{make([]byte, ethernetHeader+from.MTU())}, []int{0}
	for {
		if _, err := from.Read(bufs, sizes); err != nil || to.Write([][]byte{bufs[0][:sizes[0]]}) != nil {
			return
		}
	}
}

// One batch of buffers serves every call of ReadFrames. TAP devices and packet sockets are read in the
// same way.
func ExamplePort_ReadFrames() {
	p, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}})
	if err != nil {
		log.Fatal(err)
	}
	defer p.Close()
	conn, err := p.DialContext(context.Background(), "udp", "239.1.2.3:9")
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	for _, size := range []int{10, 100, 1000} {
		if _, err := conn.Write(make([]byte, size)); err != nil {
			log.Fatal(err)
		}
	}

	frames := make([]overlay.Frame, 2)
	for i := range frames {
		frames[i].Data = make([]byte, overlay.HeaderLen+1<<16) // the largest GSO frame
	}

	// The stack sends an ARP announcement, and then the three datagrams.
	for total := 0; total < 4; {
		n, err := p.ReadFrames(frames)
		if err != nil {
			log.Fatal(err)
		}
		for _, f := range frames[:n] {
			fmt.Println("frame of", len(f.Data), "bytes")
		}
		total += n
	}
	// Output:
	// frame of 42 bytes
	// frame of 52 bytes
	// frame of 142 bytes
	// frame of 1042 bytes
}
