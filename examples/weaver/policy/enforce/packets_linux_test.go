package enforce_test

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const (
	arriveTime = time.Minute            // a machine may be busy
	settleTime = 200 * time.Millisecond // after the last packet that should arrive, for those that should not
	resendTime = 250 * time.Millisecond
)

// TestVectorsWithPackets sends packets between network namespaces, and compares what arrives with the tables of the vectors.
func TestVectorsWithPackets(t *testing.T) {
	t.Parallel()
	vectors := policytest.Load(t)
	net := newPodNetwork(t, vectors)
	full, every, played := labtest.Full(t), labtest.Size(t, 50, 5), 0
	for i, c := range vectors.Cases {
		special := len(c.Steps) > 1 || c.IPv6 && i%2 == 0
		if i%every != 0 && !(special && full) {
			continue
		}
		played++
		compiler := policy.NewCompiler()
		w := vectors.Play(c, compiler)
		for number, step := range c.Steps {
			w.Do(t, step)
			for _, p := range net.pods {
				compiler.Attach(policy.Endpoint{ID: p.Name(), Pod: policytest.Name(p.Name()), Addrs: p.Addrs})
			}
			u := compiler.Update()
			if number == 0 {
				u = compiler.Rules()
			}
			require.NoError(t, net.filter.Apply(u), c.Name)
			require.NoError(t, net.filter.Check(), c.Name)
			if full && played%2 == 1 && number == len(c.Steps)-1 { // these cases send their packets through rules that nft has saved and loaded
				nfttest.Reload(t, net.node.Namespace)
			}
			var pairs []policytest.Pair
			for port := range vectors.Ports {
				pairs = append(pairs, w.Pairs(step, port)...)
			}
			net.check(t, c.Name, pairs)
		}
	}
	t.Logf("%d cases", played)
	if full {
		require.GreaterOrEqual(t, played, 60)
	}
}

// podNetwork is a node with all pods of the vectors.
type podNetwork struct {
	node    *podlab.Node
	filter  *lists.Filter
	pods    map[netip.Addr]*podlab.Pod
	arrived chan arrival
}

// arrival is a connection or packet that a pod has received.
type arrival struct {
	policy.Connection
	cookie uint32 // tells packets of the present check from earlier ones; 0 for TCP
}

// newPodNetwork gives the node the addresses own, at which it serves the same ports as the pods.
func newPodNetwork(t *testing.T, vectors *policytest.Vectors, own ...netip.Addr) *podNetwork {
	l := labtest.New(t)
	var prefixes []netip.Prefix
	for _, addr := range own {
		prefixes = append(prefixes, netip.PrefixFrom(addr, map[bool]int{true: 12, false: 64}[addr.Is4()]))
	}
	node, err := podlab.New(l, "node", prefixes...)
	require.NoError(t, err)
	n := &podNetwork{node: node, pods: map[netip.Addr]*podlab.Pod{}, arrived: make(chan arrival, 10000)}
	require.NoError(t, node.Do(lists.BridgeNetfilter))
	pods := vectors.Pods
	for _, c := range vectors.Cases { // some cases add pods
		for _, s := range c.Steps {
			for _, change := range s.Do {
				if change.CreatePod != "" {
					pods = append(pods, policytest.Pod{Name: change.CreatePod, IP: change.IP, IP6: change.IP6})
				}
			}
		}
	}
	for _, p := range pods {
		pod, err := node.Pod(p.Name, netip.PrefixFrom(p.IP, 12), netip.PrefixFrom(p.IP6, 64))
		require.NoError(t, err)
		n.pods[p.IP], n.pods[p.IP6] = pod, pod
	}
	for _, addr := range own {
		n.pods[addr] = &podlab.Pod{Namespace: node.Namespace}
	}
	for addr, pod := range n.pods {
		for _, port := range vectors.Ports {
			protocol, number := policytest.Port(port)
			n.serve(t, pod, policy.Connection{Destination: addr, Protocol: protocol, Port: number})
		}
	}
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	n.filter = lists.NewFilter(lists.Config{NetNS: int(ns.Fd())})
	return n
}

func (n *podNetwork) serve(t *testing.T, pod *podlab.Pod, c policy.Connection) {
	address := netip.AddrPortFrom(c.Destination, c.Port).String()
	switch c.Protocol {
	case policy.TCP:
		l, err := pod.Listen("tcp", address)
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				c.Source = conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
				_ = conn.Close()
				n.arrived <- arrival{c, 0}
			}
		}()
	case policy.UDP:
		conn, err := pod.ListenPacket("udp", address)
		require.NoError(t, err)
		n.receive(t, conn, c, func(b []byte) (uint16, uint32) { return c.Port, binary.BigEndian.Uint32(b) })
	case policy.SCTP:
		if c.Port == 80 { // one raw socket receives for all ports
			conn, err := pod.ListenPacket(rawSCTP(c.Destination), c.Destination.String())
			require.NoError(t, err)
			n.receive(t, conn, c, func(b []byte) (uint16, uint32) {
				return binary.BigEndian.Uint16(b[2:]), binary.BigEndian.Uint32(b[16:])
			})
		}
	}
}

func (n *podNetwork) receive(t *testing.T, conn net.PacketConn, c policy.Connection, parse func([]byte) (uint16, uint32)) {
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		buf := make([]byte, 100)
		for {
			_, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			switch from := from.(type) {
			case *net.UDPAddr:
				c.Source = from.AddrPort().Addr()
			case *net.IPAddr:
				c.Source, _ = netip.AddrFromSlice(from.IP)
			}
			c.Source = c.Source.Unmap().WithZone("")
			a := arrival{Connection: c}
			a.Port, a.cookie = parse(buf)
			n.arrived <- a
		}
	}()
}

func rawSCTP(addr netip.Addr) string {
	if addr.Is4() {
		return "ip4:132"
	}
	return "ip6:132"
}

// check makes all connections at once, and repeats packets until those that should arrive have done so.
func (n *podNetwork) check(t *testing.T, name string, pairs []policytest.Pair) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), arriveTime)
	defer cancel()
	cookie := uint32(time.Now().UnixNano()) | 1
	expected, missing, complete := map[policy.Connection]bool{}, map[policy.Connection]bool{}, false
	for _, p := range pairs {
		if expected[p.Connection] = p.Allowed; p.Allowed {
			missing[p.Connection] = true
		}
	}
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	for c := range expected {
		senders.Go(func() { n.send(ctx, c, cookie) })
	}
	end := time.NewTimer(arriveTime)
	if len(missing) == 0 {
		end.Reset(settleTime)
	}
	for {
		select {
		case a := <-n.arrived:
			if a.cookie != 0 && a.cookie != cookie {
				continue
			}
			allowed, known := expected[a.Connection]
			require.True(t, known, "%s: %s was not sent", name, a.Connection)
			require.True(t, allowed, "%s: %s should be denied", name, a.Connection)
			if delete(missing, a.Connection); len(missing) == 0 && !complete {
				complete = true
				end.Reset(settleTime)
			}
		case <-end.C:
			require.Empty(t, missing, "%s: these should be allowed", name)
			return
		}
	}
}

func (n *podNetwork) send(ctx context.Context, c policy.Connection, cookie uint32) {
	pod := n.pods[c.Source]
	if c.Protocol == policy.TCP {
		conn, err := pod.DialContext(ctx, "tcp", netip.AddrPortFrom(c.Destination, c.Port).String())
		if err == nil {
			_ = conn.Close()
		}
		return
	}
	message, network, address := binary.BigEndian.AppendUint32(nil, cookie), "udp", netip.AddrPortFrom(c.Destination, c.Port).String()
	if c.Protocol == policy.SCTP {
		message, network, address = sctpInit(c.Port, cookie), rawSCTP(c.Destination), c.Destination.String()
	}
	conn, err := pod.DialContext(ctx, network, address)
	if err != nil {
		return
	}
	defer conn.Close()
	for {
		_, _ = conn.Write(message) // an error reports an earlier packet
		select {
		case <-ctx.Done():
			return
		case <-time.After(resendTime):
		}
	}
}

// sctpInit returns the first packet of an association. The kernel need not support the protocol, but connection tracking checks it.
func sctpInit(port uint16, tag uint32) []byte {
	b := binary.BigEndian.AppendUint16(nil, uint16(tag>>1)|1<<15) // so that conntrack does not know the packet from an earlier check
	b = binary.BigEndian.AppendUint16(b, port)
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0) // verification tag, checksum
	b = append(b, 1, 0, 0, 20)            // INIT
	b = binary.BigEndian.AppendUint32(b, tag)
	b = append(b, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1) // window, streams, first number
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}
