package balancer

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/nlwatch"
)

// inode returns the number that identifies a namespace while it exists, or 0 if path does not exist.
func inode(path string) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(path, &st)
	return st.Ino
}

const tableName = "overweave-services"

func tableIn(ns *namespace.Handle) *nft.Table {
	return nft.NewTable(nftables.TableFamilyINet, tableName, ns.Fd())
}

// generation returns the number of a namespace's ruleset, which each transaction increments, or 0 if the
// number is unknown.
func generation(ns *namespace.Handle) uint32 {
	n, _ := nft.Generation(ns.Fd()) // write then reports the error
	return n
}

// watch calls changed with the IDs of the namespaces in which the table has changed, or with nil if it may
// have changed anywhere. It subscribes on the host, because a socket in a client's namespace would keep
// that namespace alive. It returns nil when ctx is canceled.
func watch(ctx context.Context, changed func(ids map[int]bool)) error {
	subscription := nlwatch.Config{Protocol: unix.NETLINK_NETFILTER, Groups: []uint32{unix.NFNLGRP_NFTABLES}}
	return watchClients(ctx, subscription, changed, func(m nlwatch.Message) bool {
		c, _ := nft.ParseChange(m)
		return c.Table == tableName || c.Table == exitTableName
	})
}

func watchClients(ctx context.Context, c nlwatch.Config, changed func(ids map[int]bool), matters func(nlwatch.Message) bool) error {
	c.AllNamespaces = true
	w, err := nlwatch.Open(c)
	if err != nil {
		return err
	}
	changed(nil)
	return w.Run(ctx, func(b nlwatch.Batch) {
		ids := map[int]bool{}
		for _, m := range b.Messages {
			if matters(m) {
				ids[m.NetNSID] = true
			}
		}
		if b.Lost {
			changed(nil)
		} else if len(ids) > 0 {
			changed(ids)
		}
	})
}

// write turns the table for old into the table for want, in at most one transaction, and reports whether
// it made one. If old is nil, it compares the kernel's table with want.
func write(ns *namespace.Handle, old, want services) (wrote bool, err error) {
	table := tableIn(ns)
	if len(want) == 0 {
		_, err := table.Remove()
		return true, err
	}
	if old != nil && table.Update(func(b *nft.Batch) { changeRules(b, old, want) }) == nil {
		return true, nil
	}
	d, err := table.Sync(func(b *nft.Batch) {
		baseRules(b)
		changeRules(b, nil, want)
	})
	if d.Replaced {
		// Conntrack does not translate a segment that it considers out of window. The client would then
		// answer that segment with a reset, which ends the connection at the backend.
		_ = ns.Do(func() error {
			return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal", []byte("1"), 0)
		})
	}
	return d.Replaced || len(d.Added)+d.Removed > 0, err
}

// priority puts our chains after the container's own chains. The first NAT chain that translates a connection
// wins, and chains of equal priority run in reverse order of their creation, so a usual priority would let a
// reload of our table bypass a sidecar's redirect.
const priority = 30000

// baseRules adds the sets, and the chains that do not depend on the services.
func baseRules(b *nft.Batch) {
	const output, prerouting, refuse = "output", "prerouting", "refuse"
	const confirmed = 0x8 // IPS_CONFIRMED
	b.BaseChain(output, nftables.ChainTypeNAT, nftables.ChainHookOutput, priority)
	b.BaseChain(prerouting, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priority) // for forwarded packets
	filters := []string{"untranslated-output", "untranslated-forward"}
	b.BaseChain(filters[0], nftables.ChainTypeFilter, nftables.ChainHookOutput, priority)
	b.BaseChain(filters[1], nftables.ChainTypeFilter, nftables.ChainHookForward, priority)

	// A packet still has its virtual address here if the service has no backend, or if the container's rules
	// prevent the translation. The client then gets an error instead of a timeout. Other protocols than TCP
	// and UDP go out unchanged, and find the address unreachable, as if it belonged to a stopped container.
	b.Chain(refuse)
	b.Rule(refuse, conntrackBit(expr.CtKeySTATE, expr.CtStateBitINVALID), nft.Return()) // a stray segment of a live connection
	b.Rule(refuse, conntrackBit(expr.CtKeySTATUS, confirmed), nft.Return())             // older than the rules; see moveFlows
	b.Rule(refuse, nft.Protocol.Is(unix.IPPROTO_TCP), nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
	b.Rule(refuse, nft.Protocol.Is(unix.IPPROTO_UDP), nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}})

	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		b.Set(nftables.Set{Name: mapName(ip), KeyType: ip.Addr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Set(nftables.Set{Name: setName(ip), KeyType: ip.Addr})
		isVirtual := slices.Concat(ip.Only(), nft.In(setName(ip), ip.Destination))
		b.Rule(output, ip.Only(), nft.Dispatch(mapName(ip), ip.Destination))
		b.Rule(prerouting, ip.Only(), nft.Dispatch(mapName(ip), ip.Destination))
		// Rejecting a local datagram would make the system call fail with EPERM, which many programs treat
		// as fatal. The datagram goes to the client's own port 0 instead. Nothing can listen there, so the
		// kernel responds as it does for any closed port.
		b.Rule(output, isVirtual, nft.Protocol.Is(unix.IPPROTO_UDP), ip.Source.Load(unix.NFT_REG_1), nft.Value(0, 0).Load(unix.NFT_REG_2),
			nft.Expr{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1, RegProtoMin: unix.NFT_REG_2}})
		for _, filter := range filters {
			b.Rule(filter, isVirtual, nft.Goto(refuse))
		}
	}
}

// conntrackBit matches if a bit is set in the state or the status of the packet's connection.
func conntrackBit(key expr.CtKey, bit uint32) nft.Expr {
	return nft.Conntrack(key, 4).Masked(binary.NativeEndian.AppendUint32(nil, bit)...).Compare(expr.CmpOpNeq, 0, 0, 0, 0)
}

// mapName names the map from the virtual addresses that have backends to their chains.
func mapName(ip *nft.IP) string { return fmt.Sprint("services", ip.Version) }

// setName names the set of all virtual addresses of an IP version.
func setName(ip *nft.IP) string { return fmt.Sprint("virtual", ip.Version) }

// chainName names a service's chain after its contents, so that a change replaces the chain.
func chainName(virtual netip.Addr, backends []netip.Addr) string {
	hash := sha256.Sum256(fmt.Append(nil, virtual, backends))
	return fmt.Sprintf("service-%x", hash[:8])
}

func changeRules(b *nft.Batch, old, want services) {
	for virtual, before := range old {
		backends, stays := want[virtual]
		if !stays {
			b.Delete(setName(nft.IPOf(virtual)), nftables.SetElement{Key: virtual.AsSlice()})
		}
		if len(before) > 0 && !slices.Equal(before, backends) {
			b.Delete(mapName(nft.IPOf(virtual)), nftables.SetElement{Key: virtual.AsSlice()})
			b.DeleteChain(chainName(virtual, before))
		}
	}
	for virtual, backends := range want {
		ip := nft.IPOf(virtual)
		before, exists := old[virtual]
		if !exists {
			b.Add(setName(ip), nftables.SetElement{Key: virtual.AsSlice()})
		}
		if len(backends) == 0 || slices.Equal(before, backends) {
			continue
		}
		chain := chainName(virtual, backends)
		b.Chain(chain)
		b.Add(mapName(ip), nftables.SetElement{Key: virtual.AsSlice(), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}})
		// Each rule takes its share of the connections that the rules before it have left. A counter instead
		// of a random number would send the first connection of every client to the same backend.
		for i, backend := range backends {
			b.Rule(chain, nft.Expr{
				&expr.Numgen{Register: unix.NFT_REG_1, Type: unix.NFT_NG_RANDOM, Modulus: uint32(len(backends) - i)},
				&expr.Cmp{Op: expr.CmpOpEq, Register: unix.NFT_REG_1, Data: make([]byte, 4)},
				&expr.Immediate{Register: unix.NFT_REG_1, Data: backend.AsSlice()},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1},
			})
		}
	}
}

// moveFlows deletes the conntrack entries that lead to a backend which old has and want lacks, or to no
// backend at all. The next packet of such a flow gets a new backend. TCP connections that the backend has
// answered are kept, and so are flows that the container has redirected. old is nil if it is unknown.
func moveFlows(ns *namespace.Handle, old, want services) error {
	return ns.Do(func() error {
		_, err := conntrack.Edit(0, func(e *conntrack.Entry) conntrack.Action {
			dialed, reached := e.Original.Destination, e.Reply.Source
			backends, is := want[dialed.Addr()]
			before, was := old[dialed.Addr()]
			if !is && !was || slices.Contains(backends, reached.Addr()) && reached.Port() == dialed.Port() ||
				e.Original.Protocol == unix.IPPROTO_TCP && e.Replied {
				return conntrack.Keep
			}
			refused := e.Original.Protocol == unix.IPPROTO_UDP && reached.Port() == 0
			redirected := reached.Port() != dialed.Port() || reached.Addr().IsLoopback()
			if refused || reached == dialed || !redirected && (old == nil || slices.Contains(before, reached.Addr())) {
				return conntrack.Delete
			}
			return conntrack.Keep
		})
		return err
	})
}
