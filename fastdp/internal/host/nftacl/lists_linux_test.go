package nftacl

import (
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// A listHost judges the datagrams that its loopback addresses send to each other.
type listHost struct {
	*testing.T
	ns     *lab.Namespace
	table  *nft.Table
	layout *Layout

	chains  map[netip.Addr]acl.Chain // by subject
	entries map[uint32][]acl.Entry   // by chain
	last    uint32

	internet acl.Spans
}

func loopback(subnet, n int) netip.Addr {
	return netip.AddrFrom4([4]byte{127, byte(subnet), byte(n >> 8), byte(n)})
}

// The subjects are in 127.1.0.0/16, and their peers in 127.2.0.0/16. Peer n is the only member of class n.
const subjectSubnet, peerSubnet, classCount = 1, 2, 4

func newListHost(t *testing.T) *listHost {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	h := &listHost{
		T: t, ns: host.Namespace, table: nft.NewTable(nftables.TableFamilyINet, "t", int(ns.Fd())),
		chains: map[netip.Addr]acl.Chain{}, entries: map[uint32][]acl.Entry{},
	}
	h.restart()
	return h
}

// restart forgets the pages, as a new process would.
func (h *listHost) restart() {
	h.layout = &Layout{
		Groupings: [2]Grouping{{Name: "name"}, {Name: "other"}}, Lists: NewLists(), Exempt: func(Builder, string) {},
		Hooks: func(b Builder) {
			b.BaseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, 0)
			b.Judge("output", acl.Egress)
		},
	}
	h.reset()
}

func (h *listHost) reset() {
	u := acl.Update{Reset: true, Internet: &h.internet}
	for addr, c := range h.chains {
		u.AddedChains, u.AddedEntries = append(u.AddedChains, c), append(u.AddedEntries, h.entries[c.ID]...)
		u.AddedSubjects = append(u.AddedSubjects, acl.Subject{Addr: addr, Direction: acl.Egress, Chain: c.ID})
	}
	for class := 1; class <= classCount; class++ {
		u.AddedMembers = append(u.AddedMembers, acl.Member{Addr: loopback(peerSubnet, class), Grouping: acl.Grouping(class % 2), Class: uint32(class)})
	}
	_, err := h.table.Sync(func(b *nft.Batch) { Builder{b, h.layout}.Apply(u) })
	require.NoError(h, err)
}

func (h *listHost) update(u acl.Update) {
	require.NoError(h, h.table.Update(func(b *nft.Batch) { Builder{b, h.layout}.Apply(u) }))
}

// remove returns the update that removes the list of a subject, if it has a list.
func (h *listHost) remove(addr netip.Addr) (u acl.Update) {
	if c, known := h.chains[addr]; known {
		u.RemovedChains, u.RemovedSubjects = []acl.Chain{c}, []acl.Subject{{Addr: addr, Direction: acl.Egress, Chain: c.ID}}
		delete(h.chains, addr)
	}
	return u
}

// set gives a subject a new list.
func (h *listHost) set(addr netip.Addr, blocks ...acl.Block) {
	u := h.remove(addr)
	h.last++
	h.chains[addr] = acl.Chain{ID: h.last, Direction: acl.Egress, Blocks: blocks}
	u.AddedChains, u.AddedSubjects = []acl.Chain{h.chains[addr]}, []acl.Subject{{Addr: addr, Direction: acl.Egress, Chain: h.last}}
	h.update(u)
}

// allowClass adds an entry to the list of a subject, unless the list has an entry for the class.
func (h *listHost) allowClass(addr netip.Addr, class uint32, ports acl.PortRange) {
	c, known := h.chains[addr]
	if known && !slices.ContainsFunc(h.entries[c.ID], func(e acl.Entry) bool { return e.Class == class }) {
		entry := acl.Entry{Chain: c.ID, Class: class, Ports: ports}
		h.entries[c.ID] = append(h.entries[c.ID], entry)
		h.update(acl.Update{AddedEntries: []acl.Entry{entry}})
	}
}

// setInternet makes a range of peers the members of the internet's class. The range may be empty.
func (h *listHost) setInternet(first, count int) {
	h.internet = nil
	if count > 0 {
		h.internet = acl.Spans{{First: loopback(peerSubnet, first), Last: loopback(peerSubnet, first+count-1)}}
	}
	h.update(acl.Update{Internet: &h.internet})
}

func (h *listHost) allows(subject netip.Addr, peer int, port uint16) bool {
	c, known := h.chains[subject]
	addr := loopback(peerSubnet, peer)
	hasPort := func(r acl.PortRange) bool { return r.First <= port && port <= r.Last }
	isMember := func(class uint32) bool {
		if class == acl.InternetClass {
			return h.internet.Contains(addr)
		}
		return class == uint32(peer)
	}
	return !known ||
		slices.ContainsFunc(c.Blocks, func(b acl.Block) bool { return hasPort(b.Ports) && !addr.Less(b.First) && !b.Last.Less(addr) }) ||
		slices.ContainsFunc(h.entries[c.ID], func(e acl.Entry) bool { return hasPort(e.Ports) && isMember(e.Class) })
}

func (h *listHost) chainCount() int {
	chains, err := h.table.Chains()
	require.NoError(h, err)
	return len(chains)
}

func udpPorts(first, count int) acl.PortRange {
	return acl.PortRange{Protocol: allow.UDP, First: uint16(first), Last: uint16(first + count - 1)}
}

// TestListsMatchPackets changes lists that fill several pages. A send fails if the output hook drops the datagram.
func TestListsMatchPackets(t *testing.T) {
	const subjectCount, maxBlocks, blockSize, portCount = 12, 80, 8, 6
	h, random := newListHost(t), rand.New(rand.NewPCG(89, 0))
	empty := h.chainCount()
	sockets := map[netip.Addr]net.PacketConn{}
	for n := range subjectCount {
		conn, err := h.ns.ListenPacket("udp4", loopback(subjectSubnet, n).String()+":0")
		require.NoError(t, err)
		defer conn.Close()
		sockets[loopback(subjectSubnet, n)] = conn
	}
	randomPorts := func() acl.PortRange { return udpPorts(1+random.IntN(portCount), 1+random.IntN(portCount)) }
	verdicts, mostPages := map[bool]int{}, 0
	for step := range labtest.Size(t, 80, 200) {
		addr := loopback(subjectSubnet, random.IntN(subjectCount))
		switch random.IntN(16) {
		case 0:
			h.restart()
		case 1:
			h.reset()
		case 2:
			h.update(h.remove(addr))
		case 3:
			h.set(addr, h.chains[loopback(subjectSubnet, random.IntN(subjectCount))].Blocks...)
		case 4, 5, 6:
			h.allowClass(addr, uint32(1+random.IntN(classCount)), randomPorts())
		case 7, 8:
			h.allowClass(addr, acl.InternetClass, randomPorts())
		case 9, 10:
			h.setInternet(random.IntN(2*classCount), random.IntN(3)*maxBlocks*blockSize/3)
		default:
			blocks := make([]acl.Block, random.IntN(maxBlocks))
			for i := range blocks {
				first, last := loopback(peerSubnet, i*blockSize+random.IntN(blockSize/2)), loopback(peerSubnet, (i+1)*blockSize-1)
				blocks[i] = acl.Block{First: first, Last: last, Ports: randomPorts()}
			}
			h.set(addr, blocks...)
		}
		mostPages = max(mostPages, h.chainCount()-empty)
		for range 100 {
			subject, port := loopback(subjectSubnet, random.IntN(subjectCount)), uint16(1+random.IntN(portCount))
			peer := random.IntN([]int{classCount + 1, maxBlocks * blockSize}[random.IntN(2)])
			_, err := sockets[subject].WriteTo(nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(loopback(peerSubnet, peer), port)))
			require.Equal(t, h.allows(subject, peer, port), err == nil, "step %d: %v to peer %d, port %d: %v", step, subject, peer, port, err)
			verdicts[err == nil]++
		}
	}
	require.Greater(t, min(verdicts[true], verdicts[false]), 1000)
	require.Greater(t, mostPages, 2)
	require.NoError(t, h.table.Check())

	for _, addr := range slices.Collect(maps.Keys(h.chains)) {
		h.update(h.remove(addr))
	}
	require.Equal(t, empty, h.chainCount(), "unused pages must be deleted")
}

func TestNewListsAddNoChains(t *testing.T) {
	h := newListHost(t)
	add := func(n int) {
		subject, peer := loopback(subjectSubnet, n), loopback(peerSubnet, n)
		h.set(subject, acl.Block{First: peer, Last: peer, Ports: udpPorts(1+n, 1)})
		h.allowClass(subject, 1, udpPorts(1000+n, 1))
	}
	add(0)
	before := h.chainCount()
	for n := 1; n < 20; n++ {
		add(n)
	}
	require.Equal(t, before, h.chainCount())
}
