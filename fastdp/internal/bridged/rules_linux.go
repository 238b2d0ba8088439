package bridged

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/mesh/overlay"
)

// The table marks the tunnel packets that the kernel may deliver, and counts the offloaded frames. No
// rule drops a packet.
//
//	input:       UDP, path in paths4 or paths6                        goto received
//	received:    destination in local-macs, source in remote-macs     goto sender
//	             destination and source in echo-macs                  mark the packet
//	sender:      the last four bytes of the source MAC                goto the chain in senders
//	vni-NNNNNN:  the VNI is NNNNNN                                    mark the packet
//	macs-HASH:   the source MAC and its VNI, for each of some MACs    mark the packet
//	output:      UDP                                                  goto sending
//	sending:     destination MAC in sent                              count the packet
//
// A set of VNI . MAC, or a map from MAC to chain, would be simpler. But the administrator's nft must be
// able to list and load the table, and version 0.9.8 supports neither with fields that it cannot name.
// It does support a map of marks, so the chain sender copies a part of the address to the mark. Every
// path from there overwrites the mark again. Addresses that end in the same four bytes share a chain
// macs-HASH, which tells them apart.
const (
	setLocal   = "local-macs"
	setRemote  = "remote-macs"
	mapSenders = "senders"
	setEcho    = "echo-macs"
	setSent    = "sent"
)

// pathSets are the sets of remote address . local address . UDP port.
var pathSets = map[*nft.IP]string{nft.IPv4: "paths4", nft.IPv6: "paths6"}

// Offsets from the start of the UDP header.
const (
	portAt   = 2
	vniAt    = udpHeader + 4
	dstMACAt = udpHeader + vxlanHeader
	srcMACAt = dstMACAt + 6
)

// hookPriority follows the host's firewall, which therefore never sees the mark on outer packets.
const hookPriority = 500

// rules describes the table, and reads its counters.
type rules struct {
	table   *nft.Owner
	want    *plan                   // the addresses and paths of the last write; nil before the first
	counted map[overlay.MAC]traffic // the counters at the last reading
	unread  map[overlay.MAC]traffic // their increase since the last call of read
}

func tableName(bridge string) string { return "overweave-tunnels-" + bridge }

// keepRules has a loop maintain the table, and calls damaged after each foreign change. The caller of the
// result's methods must hold lock.
func keepRules(loop *repair.Loop, c Config, lock sync.Locker, damaged func()) *rules {
	r := &rules{unread: map[overlay.MAC]traffic{}}
	r.table = nft.Keep(loop, nft.Spec{
		Family: nftables.TableFamilyINet, Name: tableName(c.Bridge), NetNS: c.NetNS, Lock: lock, Describe: r.describe,
		Damaged: func() {
			r.count()
			damaged()
		},
		Changed: func(d nft.Difference, _ bool) {
			if d.Replaced {
				clear(r.counted)
			}
		},
	})
	return r
}

// write makes the table match the snapshot, the paths and the echo addresses. The caller must not modify their maps afterwards.
func (r *rules) write(s Snapshot, paths map[Path]bool, echoes map[overlay.MAC]Offload) error {
	anyPort := func(_, _ int) bool { return true }
	if w := r.want; w != nil && r.table.Err() == nil && maps.Equal(echoes, w.echoes) &&
		maps.Equal(s.Remote, w.remote) && maps.EqualFunc(s.Local, w.local, anyPort) && maps.Equal(paths, w.paths) {
		return nil // most changes of the routes affect no offload
	}
	r.want = &plan{remote: s.Remote, local: s.Local, paths: paths, echoes: echoes}
	return r.table.Apply()
}

// writeLocal is like write if only some local addresses have changed since the last write. Each of the changed
// addresses must have been either added or removed.
func (r *rules) writeLocal(local map[overlay.MAC]int, changed []overlay.MAC) error {
	r.want.local = local
	return r.table.Change(func(b *nft.Batch) {
		for _, mac := range changed {
			if _, added := local[mac]; added {
				b.Add(setLocal, nftables.SetElement{Key: macKey(mac)})
			} else {
				b.Delete(setLocal, nftables.SetElement{Key: macKey(mac)})
			}
		}
	})
}

func (r *rules) describe(b *nft.Batch) {
	addBase(b)
	for p := range r.want.paths {
		key := nft.Key(p.Remote.AsSlice(), p.Local.AsSlice(), binary.BigEndian.AppendUint16(nil, p.Port))
		b.Add(pathSets[nft.IPOf(p.Local)], nftables.SetElement{Key: key})
	}
	for mac := range r.want.local {
		b.Add(setLocal, nftables.SetElement{Key: macKey(mac)})
	}
	for mac := range r.want.echoes {
		b.Add(setEcho, nftables.SetElement{Key: macKey(mac)})
	}
	byEnd := map[[4]byte][]overlay.MAC{}
	for mac, o := range r.want.remote {
		end := [4]byte(mac[2:])
		byEnd[end] = append(byEnd[end], mac)
		b.Add(setRemote, nftables.SetElement{Key: macKey(mac)})
		b.Add(setSent, nftables.SetElement{Key: append([]byte{byte(o.VNI), 0}, mac[:]...)})
	}
	chains := map[translate.VNI]*expr.Verdict{}
	for end, macs := range byEnd {
		vni := r.want.remote[macs[0]].VNI
		verdict := chains[vni]
		if len(macs) > 1 {
			verdict = addMACsChain(b, r.want.remote, macs)
		} else if verdict == nil {
			verdict = addVNIChain(b, vni.Reversed())
			chains[vni] = verdict
		}
		b.Add(mapSenders, nftables.SetElement{Key: end[:], VerdictData: verdict})
	}
}

// addBase adds the sets, and the rules that do not depend on peers.
func addBase(b *nft.Batch) {
	b.Uint64Set(nft.Uint64Set{Name: setLocal})
	b.Uint64Set(nft.Uint64Set{Name: setEcho})
	b.Uint64Set(nft.Uint64Set{Name: setRemote, Counter: true})
	b.Uint64Set(nft.Uint64Set{Name: setSent, Counter: true})
	b.Set(nftables.Set{Name: mapSenders, KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian, IsMap: true, DataType: nftables.TypeVerdict})
	b.Chain("sender")
	b.Rule("sender", nft.SetMeta(expr.MetaKeyMARK, nft.Transport(srcMACAt+2, 4)), nft.Dispatch(mapSenders, nft.Mark))
	b.Rule("sender", setMark(0))
	b.Chain("received")
	b.Rule("received", nft.In(setLocal, macAt(dstMACAt)), nft.In(setRemote, macAt(srcMACAt)), nft.Goto("sender"))

	// Without clearMark, a decapsulated frame keeps the mark. If it holds another tunnel packet for
	// this host, that packet must not be trusted.
	mark := binary.NativeEndian.AppendUint32(nil, Mark)
	distrust := slices.Concat(nft.Mark.Is(mark...), setMark(0))
	b.Rule("received", distrust)
	b.Rule("received", nft.Transport(dstMACAt, 12).Is(make([]byte, 12)...), setMark(Mark)) // probes have no addresses
	b.Rule("received", nft.In(setEcho, macAt(dstMACAt)), nft.In(setEcho, macAt(srcMACAt)), setMark(Mark))

	b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, hookPriority)
	b.Rule("input", nft.Protocol.Compare(expr.CmpOpNeq, unix.IPPROTO_UDP), nft.Mark.Compare(expr.CmpOpNeq, mark...), nft.Accept())
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		b.Set(nftables.Set{Name: pathSets[ip], KeyType: nftables.MustConcatSetType(ip.Addr, ip.Addr, nftables.TypeInetService)})
		b.Rule("input", ip.Only(), nft.In(pathSets[ip], ip.Source, ip.Destination, nft.DestinationPort), nft.Goto("received"))
	}
	b.Rule("input", distrust)

	// This rule only counts. The end of the VXLAN header and the MAC address identify a tunnel packet
	// well enough for that, and looking up the path too would slow down every packet.
	b.BaseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, hookPriority)
	b.Chain("sending") // in one rule, nft 0.9.8 would save the lookup without the test of the protocol
	b.Rule("output", nft.Protocol.Is(unix.IPPROTO_UDP), nft.Goto("sending"))
	b.Rule("sending", nft.In(setSent, nft.Transport(dstMACAt-2, 8)))
}

// addVNIChain adds the chain that marks the packets with a VNI, and returns the verdict that leads there.
func addVNIChain(b *nft.Batch, vni translate.VNI) *expr.Verdict {
	chain := fmt.Sprintf("vni-%06x", uint32(vni))
	b.Chain(chain)
	b.Rule(chain, hasVNI(vni), setMark(Mark), nft.Accept())
	b.Rule(chain, setMark(0))
	return &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}
}

// addMACsChain is like addVNIChain for several addresses, each with its own VNI. The chain is named
// after its rules, because changing the rules of a chain would replace the whole table.
func addMACsChain(b *nft.Batch, remote map[overlay.MAC]Offload, macs []overlay.MAC) *expr.Verdict {
	slices.SortFunc(macs, func(a, b overlay.MAC) int { return bytes.Compare(a[:], b[:]) })
	hash := sha256.New()
	for _, mac := range macs {
		fmt.Fprintln(hash, mac, uint32(remote[mac].VNI))
	}
	chain := fmt.Sprintf("macs-%x", hash.Sum(nil)[:12])
	b.Chain(chain)
	b.Rule(chain, setMark(0))
	for _, mac := range macs {
		b.Rule(chain, hasVNI(remote[mac].VNI.Reversed()), nft.Transport(srcMACAt, 6).Is(mac[:]...), setMark(Mark))
	}
	return &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}
}

func hasVNI(vni translate.VNI) nft.Expr {
	return nft.Transport(vniAt, 4).Is(binary.BigEndian.AppendUint32(nil, uint32(vni)<<8)...)
}

func setMark(mark uint32) nft.Expr {
	return nft.SetMeta(expr.MetaKeyMARK, nft.Value(binary.NativeEndian.AppendUint32(nil, mark)...))
}

// macAt loads a MAC address in the format of macKey.
func macAt(offset uint32) nft.Field {
	return nft.Transport(offset, 8).Masked(0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0)
}

func macKey(mac overlay.MAC) []byte { return append(mac[:], 0, 0) }

// read reads the paths and the counters.
func (r *rules) read(out *reading) {
	for ip, set := range pathSets {
		n := ip.Addr.Bytes
		for _, e := range r.elements(set, 2*n+4) {
			remote, _ := netip.AddrFromSlice(e.Key[:n])
			local, _ := netip.AddrFromSlice(e.Key[n : 2*n])
			out.paths = append(out.paths, Path{Local: local, Remote: remote, Port: binary.BigEndian.Uint16(e.Key[2*n:])})
		}
	}
	r.count()
	out.traffic, r.unread = r.unread, map[overlay.MAC]traffic{}
}

// count adds the increase of the kernel's counters to r.unread.
func (r *rules) count() {
	now := map[overlay.MAC]traffic{}
	for _, e := range r.elements(setRemote, 8) {
		now[overlay.MAC(e.Key[:6])] = traffic{received: counterOf(e)}
	}
	for _, e := range r.elements(setSent, 8) {
		mac := overlay.MAC(e.Key[2:])
		now[mac] = traffic{sent: counterOf(e), received: now[mac].received}
	}
	for mac, t := range now {
		sum := r.unread[mac]
		addIncrease(&sum.sent, r.counted[mac].sent, t.sent)
		addIncrease(&sum.received, r.counted[mac].received, t.received)
		r.unread[mac] = sum
	}
	r.counted = now
}

// elements returns the elements of a set, or nil if the set is missing or has keys of another size.
func (r *rules) elements(set string, keySize uint32) []nftables.SetElement {
	list, err := r.table.Elements(set)
	if err != nil || len(list) == 0 || len(list[0].Key) != int(keySize) {
		return nil
	}
	return list
}

func counterOf(e nftables.SetElement) (n overlay.Counter) {
	if e.Counter != nil {
		n = overlay.Counter{Frames: e.Counter.Packets, Bytes: e.Counter.Bytes}
	}
	return n
}

// addIncrease adds the increase of a counter to a sum. A counter that has decreased belongs to a new element.
func addIncrease(sum *overlay.Counter, before, now overlay.Counter) {
	if now.Frames < before.Frames || now.Bytes < before.Bytes {
		before = overlay.Counter{}
	}
	sum.Frames += now.Frames - before.Frames
	sum.Bytes += now.Bytes - before.Bytes
}
