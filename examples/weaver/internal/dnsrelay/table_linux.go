package dnsrelay

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

const (
	tableName = "overweave-dns-relay"
	leaseSet  = "lease"

	chainRaw, chainNAT       = "raw", "output"
	chainLoopback, chainZone = "loopback", "zone"

	// rawPriority is before conntrack, and after the container's own rules that turn conntrack off.
	rawPriority = -299
	// natPriority is before the chain that sends queries to an exit gateway, which then applies to the relay's
	// own queries, and before Docker's chain.
	natPriority = -102
)

var (
	// leaseKey is zero for every packet. The lease is the only element of a set with a timeout.
	leaseKey    = nft.Mark.Masked(0, 0, 0, 0)
	viaLoopback = nft.Meta(expr.MetaKeyOIF, 4).Is(binary.NativeEndian.AppendUint32(nil, 1)...)
	hasMark     = nft.Mark.Is(binary.NativeEndian.AppendUint32(nil, Mark)...)
)

func table(ns *namespace.Handle) *nft.Table {
	return nft.NewTable(nftables.TableFamilyINet, tableName, ns.Fd())
}

// intercept implements kernel.
//
// NAT rules see only the first packet of a flow, and a client such as nginx keeps its UDP socket for ever. During
// the lease, queries are therefore tracked in a conntrack zone of their own, whose number is the relay's port. Whenever
// the lease begins or ends, or the port changes, the next query of every socket starts a new flow.
func (k *container) intercept(port uint16) error {
	err := table(k.ns).Replace(func(b *nft.Batch) {
		k.describe(b, port)
		k.forQueries(b, chainZone, nft.SetOriginalZone(port))
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return k.interceptWithoutZones(port)
	}
	return prereq.Explain(err, prereq.DockerNames)
}

// interceptWithoutZones deletes the existing flows instead. Nothing can do that when the lease ends, so a
// socket that stays in use gets no responses until the daemon returns.
func (k *container) interceptWithoutZones(port uint16) error {
	if err := table(k.ns).Replace(func(b *nft.Batch) { k.describe(b, port) }); err != nil {
		return prereq.Explain(err, prereq.DockerNames)
	}
	_, err := conntrack.Review(k.ns.Fd(), conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		if e.Original.Protocol == unix.IPPROTO_UDP && e.Original.Destination.Port() == overlayip.ResolverPort && e.Reply.Source.Port() != port {
			return conntrack.Delete
		}
		return conntrack.Keep
	}})
	if errors.Is(err, errors.ErrUnsupported) { // the entries expire when they are idle
		return nil
	}
	return err
}

func (k *container) describe(b *nft.Batch, port uint16) {
	b.Set(nftables.Set{Name: leaseSet, KeyType: nftables.TypeMark, Dynamic: true, HasTimeout: true, Timeout: Lease})
	b.Add(leaseSet, nftables.SetElement{Key: make([]byte, 4)})

	b.Chain(chainLoopback)
	renewal := slices.Concat(nft.Protocol.Is(unix.IPPROTO_UDP), nft.SourcePort.Is16(port), nft.DestinationPort.Is16(port))
	b.Rule(chainLoopback, renewal, nft.Remember(leaseSet, leaseKey), nft.Drop())
	for _, refusal := range slices.Concat(nft.IPv4.Refusals(port), nft.IPv6.Refusals(port)) {
		b.Rule(chainLoopback, refusal, nft.In(leaseSet, leaseKey), nft.Drop())
	}

	// Every packet of the container passes this chain, so it only selects the few packets that matter.
	b.Chain(chainZone)
	b.BaseChain(chainRaw, nftables.ChainTypeFilter, nftables.ChainHookOutput, rawPriority)
	b.Rule(chainRaw, viaLoopback, nft.Jump(chainLoopback))
	b.Rule(chainRaw, nft.DestinationPort.Is16(overlayip.ResolverPort), nft.Goto(chainZone))

	b.BaseChain(chainNAT, nftables.ChainTypeNAT, nftables.ChainHookOutput, natPriority)
	k.forQueries(b, chainNAT, Redirect(port))
}

// forQueries adds the rules that apply an action to the queries that the relay intercepts.
func (k *container) forQueries(b *nft.Batch, chain string, action nft.Expr) {
	var scope nft.Expr
	if k.server.IsValid() {
		b.Rule(chain, hasMark, nft.Return())
		scope = slices.Concat(nft.IPv4.Only(), nft.IPv4.Destination.Is(k.server.AsSlice()...))
	} else {
		Exempt(b, chain)
		scope = nft.SourcePort.Compare(expr.CmpOpNeq, 0, overlayip.ResolverPort) // not the responses of a server in the container
	}
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		b.Rule(chain, nft.Protocol.Is(protocol), nft.DestinationPort.Is16(overlayip.ResolverPort), scope, nft.In(leaseSet, leaseKey), action)
	}
}

// Exempt makes a chain skip the relay's own queries, and the queries that stay within the namespace.
func Exempt(b *nft.Batch, chain string) {
	b.Rule(chain, hasMark, nft.Return())
	b.Rule(chain, viaLoopback, nft.Return())
}

// Redirect sends a packet to a port of the loopback address.
func Redirect(port uint16) nft.Expr {
	return append(nft.Value(binary.BigEndian.AppendUint16(nil, port)...).Load(unix.NFT_REG_1), &expr.Redir{RegisterProtoMin: unix.NFT_REG_1})
}

func (k *container) release() error {
	_, err := table(k.ns).Remove()
	return err
}

func removeTable(path string) error {
	ns, err := namespace.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	_, err = table(ns).Remove()
	return err
}
