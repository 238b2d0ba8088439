package nsrules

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
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// The kernel can list the conntrack entries of a namespace only by walking the table of the whole machine, which takes
// about 10 ms. With hundreds of clients, a removed backend would keep its flows for seconds. The table for services
// therefore has its own list of the flows that a review might delete: outbound UDP flows, and outbound TCP connections
// until they get a response. The key of a flow is its reply tuple, which the last and the first hook see unchanged.
//
// A counter records the packets of flows that are not listed, because the list is full or they have another protocol.
// Reviews walk the whole table for flowLifetime after such a packet, and after the list was created in a namespace that
// already had connections. They also walk it if the client uses conntrack zones, or if its exit gateway may have changed.

const (
	// maxListed is about the number of flows that can be looked up in the time of one dump.
	maxListed = 1024
	// chainUnlisted has the counter.
	chainUnlisted = "unlisted"
)

// listName names the set with the flows of an IP version.
func listName(ip *nft.IP) string { return fmt.Sprint("flows", ip.Version) }

// versions returns the IP versions of the virtual addresses. Other versions get no list, because the kernel
// scans each list once a second.
func (s Services) versions() (list []*nft.IP) {
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		if s.of(ip) != nil {
			list = append(list, ip)
		}
	}
	return list
}

// listRules adds the rules that maintain the lists of flows.
func listRules(b *nft.Batch, versions []*nft.IP) {
	const postrouting, prerouting, sent, received = "list-postrouting", "list-prerouting", "sent", "received"
	const flagsAt, synOrReset = 13, 0x06
	tcp, udp := nft.Protocol.Is(unix.IPPROTO_TCP), nft.Protocol.Is(unix.IPPROTO_UDP)
	tracked := nft.InState(expr.CtStateBitNEW | expr.CtStateBitESTABLISHED) // not an ICMP error

	b.Chain(chainUnlisted)
	b.Rule(chainUnlisted, nft.Count())
	b.Chain(sent)
	b.Chain(received)
	for _, ip := range versions {
		list := listName(ip)
		b.Set(nftables.Set{
			Name: list, Dynamic: true, HasTimeout: true, Timeout: flowLifetime, Size: maxListed,
			KeyType: nftables.MustConcatSetType(ip.Addr, nftables.TypeInetService, ip.Addr, nftables.TypeInetService, nftables.TypeInetProto),
		})
		outbound := []nft.Field{ip.Destination, nft.DestinationPort, ip.Source, nft.SourcePort, nft.Protocol}
		inbound := []nft.Field{ip.Source, nft.SourcePort, ip.Destination, nft.DestinationPort, nft.Protocol}
		b.Rule(sent, ip.Only(), udp, nft.Remember(list, outbound...), nft.Accept())
		b.Rule(sent, ip.Only(), tcp, nft.Remember(list, outbound...), nft.Accept())
		b.Rule(sent, ip.Only(), nft.Goto(chainUnlisted))
		b.Rule(received, ip.Only(), udp, nft.Remember(list, inbound...), nft.Accept())
		b.Rule(received, ip.Only(), tcp, nft.Forget(list, inbound...), nft.Accept())
		b.Rule(received, ip.Only(), nft.Goto(chainUnlisted))
	}

	// The segments of established connections leave at the first rule.
	b.BaseChain(postrouting, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, priority)
	b.Rule(postrouting, tcp, nft.HasStatus(conntrack.StatusSeenReply), nft.Accept())
	b.Rule(postrouting, nft.Original(), tracked, nft.Goto(sent))
	b.BaseChain(prerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle)
	b.Rule(prerouting, tcp, nft.Transport(flagsAt, 1).Masked(synOrReset).Is(0), nft.Accept())
	b.Rule(prerouting, nft.Reply(), tracked, nft.Goto(received))
}

// readList reads the lists for the IP versions of the given services.
func readList(ns *namespace.Handle, services Services) (*flowList, error) {
	var list flowList
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: servicesTable}
	err := nft.Do(ns.Fd(), func(c *nftables.Conn) error {
		for _, ip := range services.versions() {
			elements, err := c.GetSetElements(&nftables.Set{Table: table, Name: listName(ip)})
			if err != nil {
				return err
			}
			for _, e := range elements {
				reply, ok := parseFlow(e.Key, int(ip.Addr.Bytes))
				if !ok {
					return errForeignList
				}
				list.flows = append(list.flows, listedFlow{reply, flowLifetime - e.Expires})
			}
		}
		rules, err := c.GetRules(table, &nftables.Chain{Name: chainUnlisted})
		if err == nil && len(rules) == 1 && len(rules[0].Exprs) == 1 {
			if counter, ok := rules[0].Exprs[0].(*expr.Counter); ok {
				list.unlisted = counter.Packets
				return nil
			}
		}
		return errors.Join(err, errForeignList)
	})
	if err != nil {
		return nil, err
	}
	return &list, nil
}

var errForeignList = errors.New("another program has changed the list of flows")

// parseFlow decodes the key of a flow. Its ports and its protocol are padded to 4 bytes.
func parseFlow(key []byte, addrSize int) (t conntrack.Tuple, ok bool) {
	endSize := addrSize + 4
	if len(key) != 2*endSize+4 {
		return t, false
	}
	end := func(b []byte) netip.AddrPort {
		addr, _ := netip.AddrFromSlice(b[:addrSize])
		return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(b[addrSize:]))
	}
	return conntrack.Tuple{Source: end(key), Destination: end(key[endSize:]), Protocol: key[2*endSize]}, true
}

// deleteListed deletes the unwanted conntrack entries among the given flows. It returns false if a
// flow's entry is unexpectedly missing, that is, it is too young to have expired and no review has
// deleted it. This happens if the client uses conntrack zones.
func (h *listHistory) deleteListed(flows []listedFlow, unwanted func(*conntrack.Entry) bool) (found bool, err error) {
	const shortestTimeout = 10 * time.Second
	maps.DeleteFunc(h.deleted, func(_ conntrack.Tuple, at time.Time) bool { return time.Since(at) > shortestTimeout })
	var replies []conntrack.Tuple
	expected := map[conntrack.Tuple]bool{}
	for _, f := range flows {
		replies, expected[f.reply] = append(replies, f.reply), f.idle < shortestTimeout && h.deleted[f.reply].IsZero()
	}
	missing, err := conntrack.DeleteByReply(replies, func(e *conntrack.Entry) bool {
		if !unwanted(e) {
			return false
		}
		if h.deleted == nil {
			h.deleted = map[conntrack.Tuple]time.Time{}
		}
		h.deleted[e.Reply] = time.Now()
		return true
	})
	return !slices.ContainsFunc(missing, func(t conntrack.Tuple) bool { return expected[t] }), err
}
