package bridged

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
)

// The sets of the table.
const (
	setPaths4 = iota // remote address . local address . UDP port
	setPaths6
	setLocal  // MAC address
	setRemote // VNI . MAC address, with counters; an element for each direction
	numSets
)

// Offsets from the start of the UDP header.
const (
	portAt   = 2
	vniAt    = udpHeader + 4
	dstMACAt = udpHeader + vxlanHeader
	srcMACAt = dstMACAt + 6
)

const (
	// hookPriority follows the host's firewall, which therefore never sees the mark on outer packets.
	hookPriority = 500
	// maxElements fit into one netlink attribute, and into a socket's default buffer.
	maxElements = 512
)

// rules maintains the nftables table that marks and counts offloaded packets.
type rules struct {
	netns  int
	table  *nftables.Table
	sets   [numSets]*nftables.Set
	conn   *nftables.Conn // nil after an error, which may leave responses unread
	socket *netlink.Conn  // of conn

	intact   bool // the table has all its rules
	failed   bool // the last write failed, perhaps because another program has redefined a set
	elements [numSets]map[string]overlay.Counter
}

func newRules(bridge string, netns int) *rules {
	r := &rules{netns: netns, table: &nftables.Table{Family: nftables.TableFamilyINet, Name: "overweave-tunnels-" + bridge}}
	concat := nftables.MustConcatSetType
	r.sets = [numSets]*nftables.Set{
		setPaths4: {Name: "paths4", KeyType: concat(nftables.TypeIPAddr, nftables.TypeIPAddr, nftables.TypeInetService)},
		setPaths6: {Name: "paths6", KeyType: concat(nftables.TypeIP6Addr, nftables.TypeIP6Addr, nftables.TypeInetService)},
		setLocal:  {Name: "local", KeyType: nftables.TypeEtherAddr},
		setRemote: {Name: "remote", KeyType: concat(nftables.TypeMark, nftables.TypeEtherAddr), Counter: true},
	}
	for i, s := range r.sets {
		s.Table, s.ID = r.table, uint32(i+1) // the library's own IDs come from an unguarded counter
	}
	return r
}

// The keys of the sets. Each field of a concatenation is padded to four bytes.

func pathKey(p Path) string {
	return string(slices.Concat(p.Remote.AsSlice(), p.Local.AsSlice(), []byte{byte(p.Port >> 8), byte(p.Port), 0, 0}))
}

func parsePathKey(key string) (p Path) {
	n := (len(key) - 4) / 2
	p.Remote, _ = netip.AddrFromSlice([]byte(key[:n]))
	p.Local, _ = netip.AddrFromSlice([]byte(key[n : 2*n]))
	p.Port = binary.BigEndian.Uint16([]byte(key[2*n:]))
	return p
}

func flowKey(f flow) string {
	return string(append(append(binary.BigEndian.AppendUint32(nil, uint32(f.vni)<<8), f.mac[:]...), 0, 0))
}

func parseFlowKey(key string) flow {
	return flow{translate.VNI(binary.BigEndian.Uint32([]byte(key)) >> 8), overlay.MAC([]byte(key[4:10]))}
}

// chain is a chain with its rules.
type chain struct {
	*nftables.Chain
	rules [][]expr.Any
}

// chains returns the contents of the table. No rule drops a packet.
func (r *rules) chains() []chain {
	const reg = unix.NFT_REG32_00
	load := func(word, offset, length uint32) expr.Any {
		return &expr.Payload{DestRegister: reg + word, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: length}
	}
	in := func(set int) expr.Any {
		return &expr.Lookup{SourceRegister: reg, SetName: r.sets[set].Name, SetID: r.sets[set].ID}
	}
	equals := func(data ...byte) expr.Any { return &expr.Cmp{Register: reg, Data: data} }
	setMark := func(value uint32) []expr.Any {
		return []expr.Any{
			&expr.Immediate{Register: reg, Data: binary.NativeEndian.AppendUint32(nil, value)},
			&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: reg},
		}
	}
	mark := append(setMark(Mark), &expr.Verdict{Kind: expr.VerdictAccept}) // ends only this chain
	isUDP := []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: reg}, equals(unix.IPPROTO_UDP)}
	marked := []expr.Any{&expr.Meta{Key: expr.MetaKeyMARK, Register: reg}, equals(binary.NativeEndian.AppendUint32(nil, Mark)...)}
	// A decapsulated frame keeps the mark. If it holds another tunnel packet for this host, that
	// packet must not be trusted.
	input := [][]expr.Any{append(marked, setMark(0)...)}
	for set, f := range []struct{ family, at, size uint32 }{setPaths4: {unix.NFPROTO_IPV4, 12, 4}, setPaths6: {unix.NFPROTO_IPV6, 8, 16}} {
		input = append(input, slices.Concat(isUDP, []expr.Any{
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: reg}, equals(byte(f.family)),
			&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseNetworkHeader, Offset: f.at, Len: f.size},
			&expr.Payload{DestRegister: reg + f.size/4, Base: expr.PayloadBaseNetworkHeader, Offset: f.at + f.size, Len: f.size},
			load(f.size/2, portAt, 2), in(set), &expr.Verdict{Kind: expr.VerdictGoto, Chain: "received"},
		}))
	}
	hooked := func(name string, hook *nftables.ChainHook) *nftables.Chain {
		return &nftables.Chain{Table: r.table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityRef(hookPriority)}
	}
	return []chain{
		{&nftables.Chain{Table: r.table, Name: "received"}, [][]expr.Any{
			append([]expr.Any{load(0, dstMACAt, 6), in(setLocal), load(0, vniAt, 4), load(1, srcMACAt, 6), in(setRemote)}, mark...),
			append([]expr.Any{load(0, dstMACAt, 12), equals(make([]byte, 12)...)}, mark...), // probes
		}},
		{hooked("input", nftables.ChainHookInput), input},
		// This rule only counts, and the VNI and MAC address identify a tunnel packet well enough for
		// that. Looking up the path too would slow down every packet.
		{hooked("output", nftables.ChainHookOutput), [][]expr.Any{append(isUDP, load(0, vniAt, 4), load(1, dstMACAt, 6), in(setRemote))}},
	}
}

// do calls f with an open connection. The connection lasts, because closing it can take milliseconds.
func (r *rules) do(f func(*nftables.Conn) error) (err error) {
	if r.conn == nil {
		keep := func(c *netlink.Conn) error { r.socket = c; return nil }
		if r.conn, err = nftables.New(nftables.AsLasting(), nftables.WithNetNSFd(r.netns), nftables.WithSockOptions(keep)); err != nil {
			return fmt.Errorf("nftables: %w", err)
		}
	}
	if err = r.socket.SetDeadline(time.Now().Add(requestTimeout)); err == nil {
		err = f(r.conn)
	}
	if err != nil {
		r.close()
		return fmt.Errorf("nftables table %s: %w", r.table.Name, err)
	}
	return nil
}

func (r *rules) close() {
	if r.conn != nil {
		_ = r.conn.CloseLasting()
		r.conn = nil
	}
}

var errIncomplete = errors.New("rules are missing")

// read reads the sets. If the table is missing or damaged, the next write replaces it.
func (r *rules) read(out *reading) {
	before, wasIntact := r.elements, r.intact
	r.intact = nil == r.do(func(c *nftables.Conn) error {
		for _, ch := range r.chains() {
			if list, err := c.GetRules(r.table, ch.Chain); err != nil || len(list) != len(ch.rules) {
				return errIncomplete
			}
		}
		for i, set := range r.sets {
			list, err := c.GetSetElements(set)
			if err != nil {
				return err
			}
			r.elements[i] = make(map[string]overlay.Counter, len(list))
			for _, e := range list {
				if len(e.Key) != int(set.KeyType.Bytes) {
					return errIncomplete
				}
				var n overlay.Counter
				if e.Counter != nil {
					n = overlay.Counter{Frames: e.Counter.Packets, Bytes: e.Counter.Bytes}
				}
				r.elements[i][string(e.Key)] = n
			}
			out.damaged = out.damaged || wasIntact && len(r.elements[i]) != len(before[i])
		}
		return nil
	})
	if out.damaged = out.damaged || wasIntact && !r.intact; !r.intact {
		return
	}
	for _, set := range r.elements[:setPaths6+1] {
		for key := range set {
			out.paths = append(out.paths, parsePathKey(key))
		}
	}
	out.traffic = map[flow]overlay.Counter{}
	for key, n := range r.elements[setRemote] {
		if old := before[setRemote][key]; n.Frames > old.Frames && n.Bytes > old.Bytes {
			out.traffic[parseFlowKey(key)] = overlay.Counter{Frames: n.Frames - old.Frames, Bytes: n.Bytes - old.Bytes}
		}
	}
}

// removeIfExists deletes the table. A kernel without nftables has no table.
func (r *rules) removeIfExists() error {
	if r.do(func(c *nftables.Conn) error { _, err := c.ListTableOfFamily(r.table.Name, r.table.Family); return err }) != nil {
		return nil
	}
	return r.do(func(c *nftables.Conn) error {
		c.DelTable(r.table)
		return c.Flush()
	})
}

// create replaces the table. Its sets are empty.
func (r *rules) create(c *nftables.Conn) error {
	c.DelTable(c.AddTable(r.table)) // adding it first avoids an error if it does not exist
	c.AddTable(r.table)
	if err := errors.Join(c.AddSet(r.sets[setPaths4], nil), c.AddSet(r.sets[setPaths6], nil), c.Flush()); err != nil {
		return err
	}
	for set, key := range map[int][]field{setLocal: {{dstMACAt, 6}}, setRemote: {{vniAt, 4}, {srcMACAt, 6}}} {
		if err := addRawSet(r.socket, r.sets[set], key); err != nil {
			return err
		}
	}
	r.elements = [numSets]map[string]overlay.Counter{{}, {}, {}, {}}
	for _, ch := range r.chains() {
		c.AddChain(ch.Chain)
		for _, rule := range ch.rules {
			c.AddRule(&nftables.Rule{Table: r.table, Chain: ch.Chain, Exprs: rule})
		}
	}
	err := c.Flush()
	r.intact = err == nil
	return err
}

// write makes the sets match the snapshot and the paths.
func (r *rules) write(s Snapshot, paths map[Path]bool) (err error) {
	want := [numSets]map[string]overlay.Counter{{}, {}, {}, {}}
	for p := range paths {
		if p.Local.Is4() {
			want[setPaths4][pathKey(p)] = overlay.Counter{}
		} else {
			want[setPaths6][pathKey(p)] = overlay.Counter{}
		}
	}
	for mac := range s.Local {
		want[setLocal][string(mac[:])] = overlay.Counter{}
	}
	for mac, o := range s.Remote {
		want[setRemote][flowKey(flow{o.VNI, mac})] = overlay.Counter{}
		want[setRemote][flowKey(flow{o.VNI.Reversed(), mac})] = overlay.Counter{}
	}
	defer func() { r.failed = err != nil }()
	return r.do(func(c *nftables.Conn) error {
		if !r.intact || r.failed {
			if err := r.create(c); err != nil {
				return err
			}
		}
		for i, set := range r.sets {
			have := r.elements[i]
			if err := changeSet(c, set, c.SetDeleteElements, have, want[i]); err != nil {
				return err
			}
			if err := changeSet(c, set, c.SetAddElements, want[i], have); err != nil {
				return err
			}
			maps.DeleteFunc(have, func(key string, _ overlay.Counter) bool { _, ok := want[i][key]; return !ok })
			maps.Copy(want[i], have) // keeps the counters of the last reading
			r.elements[i] = want[i]
		}
		return nil
	})
}

// changeSet calls change for the keys that are in a but not in b.
func changeSet(c *nftables.Conn, set *nftables.Set, change func(*nftables.Set, []nftables.SetElement) error, a, b map[string]overlay.Counter) error {
	var list []nftables.SetElement
	for key := range a {
		if _, both := b[key]; !both {
			list = append(list, nftables.SetElement{Key: []byte(key)})
		}
	}
	for part := range slices.Chunk(list, maxElements) {
		if err := errors.Join(change(set, part), c.Flush()); err != nil {
			return err
		}
	}
	return nil
}
