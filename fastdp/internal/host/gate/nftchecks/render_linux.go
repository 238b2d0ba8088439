package nftchecks

import (
	"bytes"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// filterPriority puts the checks before br_netfilter.
const filterPriority = -200

var (
	// wireType is the EtherType on the wire, which is the type of the tag if a frame has one.
	wireType = nft.Link(12, 2)
	// typeAfterTag is the EtherType after the outer VLAN tag, if a frame has one.
	typeAfterTag = nft.Link(16, 2)
	// protocol is usually the EtherType too. But recent kernels look past a second tag or a PPPoE header, and
	// then shift the network header for all later rules. The rules therefore read it only in untagged frames.
	protocol = nft.Meta(expr.MetaKeyPROTOCOL, 2)
)

func forSent(b *nft.Batch) renderer     { return renderer{Batch: b, port: nft.InputName} }
func forReceived(b *nft.Batch) renderer { return renderer{Batch: b, port: nft.OutputName} }

// A renderer adds chains of package checks to a transaction. A frame that passes is accepted, so each
// check needs a base chain of its own, or must be the last check in its base chain.
type renderer struct {
	*nft.Batch
	port nft.Field // the name of the port whose addresses count as its own
	// only limits the rules that drop frames. It comes last in those rules, so other frames do not pay for it.
	only nft.Expr
}

func (r renderer) baseChain(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) {
	r.BaseChain(name, nftables.ChainTypeFilter, hook, priority)
}

// limitedTo returns a renderer whose rules drop a frame only if it also meets a condition.
func (r renderer) limitedTo(condition nft.Expr) renderer {
	r.only = condition
	return r
}

// chain adds a chain, and the chains that it calls, unless the table has the chain already.
func (r renderer) chain(c checks.Chain) {
	if r.HasChain(c.Name) {
		return
	}
	r.Chain(c.Name)
	r.inline(c.Name, c)
}

// inline is like chain, but appends the rules to an existing chain.
func (r renderer) inline(name string, c checks.Chain) {
	for _, rule := range c.Rules {
		if rule.Action == checks.Call {
			r.chain(rule.Chain)
		}
		r.rule(name, rule)
	}
}

// rule adds one nftables rule for each combination of the values that a rule's tests allow.
func (r renderer) rule(chain string, rule checks.Rule) {
	combinations := []nft.Expr{nil}
	for _, t := range rule.Tests {
		var longer []nft.Expr
		for _, start := range combinations {
			for _, alternative := range r.alternatives(t) {
				longer = append(longer, slices.Concat(start, alternative))
			}
		}
		combinations = longer
	}
	for _, tests := range combinations {
		r.Rule(chain, tests, r.action(rule))
	}
}

// alternatives returns expressions of which one matches if the test is true.
func (r renderer) alternatives(t checks.Test) (list []nft.Expr) {
	switch t := t.(type) {
	case checks.Match:
		t = shortened(t)
		f := field(t.Field)
		if t.Mask != nil {
			f = f.Masked(t.Mask...)
		}
		for _, value := range t.Values {
			list = append(list, f.Is(value...))
		}
	case checks.EtherType:
		list = etherTypes(t)
	case checks.Own:
		list = append(list, r.own(t))
	case checks.OwnTarget, checks.Allowed:
		list = append(list, nil) // action tests the field
	}
	return list
}

// shortened returns a test of the first four bytes of a MAC address if the mask ignores the rest. The kernel inlines
// a mask only for four bytes, and every frame on the bridge passes such tests.
func shortened(t checks.Match) checks.Match {
	const inlined = 4
	inHeader := t.Field.Offset < checks.HeaderSize
	if !inHeader || len(bytes.TrimRight(t.Mask, "\x00")) > inlined || len(t.Mask) <= inlined {
		return t
	}

	short := checks.Match{Field: checks.Field{Offset: t.Field.Offset, Size: inlined}, Mask: t.Mask[:inlined]}
	for _, value := range t.Values {
		short.Values = append(short.Values, value[:inlined])
	}
	return short
}

func etherTypes(t checks.EtherType) (list []nft.Expr) {
	tags := []uint16{unix.ETH_P_8021Q, unix.ETH_P_8021AD}
	for _, etherType := range t.Types {
		if !slices.Contains(tags, etherType) {
			list = append(list, wireType.Is16(etherType))
		}
		if t.Untagged {
			continue
		}
		for _, tag := range tags {
			list = append(list, slices.Concat(wireType.Is16(tag), typeAfterTag.Is16(etherType)))
		}
	}
	return list
}

func (r renderer) own(t checks.Own) nft.Expr {
	var lookup nft.Expr
	switch t.Addr.Size {
	case 0:
		lookup = nft.In(setMACs, r.port, field(t.MAC))
	case 4:
		lookup = nft.In(SetAddresses4, r.port, field(t.MAC), field(t.Addr))
	default:
		lookup = nft.In(SetAddresses6, r.port, field(t.MAC), field(t.Addr))
	}
	if t.Type == 0 {
		return lookup
	}
	// nft can load a saved lookup only if it has names for the fields, for which it must know the protocol.
	return slices.Concat(protocol.Is16(t.Type), lookup)
}

func (r renderer) action(rule checks.Rule) nft.Expr {
	for _, t := range rule.Tests {
		if allowed, ok := t.(checks.Allowed); ok {
			return nft.Dispatch(allowedMap(allowed.Name()), r.port) // see addAllowed
		}
	}

	switch {
	case slices.Contains(rule.Tests, checks.Test(checks.OwnTarget{})):
		return nft.Dispatch(mapTargets, r.port) // see addTargets
	case rule.Action == checks.Pass:
		return nft.Accept()
	case rule.Action == checks.Call:
		return nft.Jump(rule.Chain.Name)
	case rule.Action == checks.Return:
		return nft.Return()
	}
	return slices.Concat(r.only, nft.Drop())
}

func field(f checks.Field) nft.Field {
	if f.Offset < checks.HeaderSize {
		return nft.Link(uint32(f.Offset), uint32(f.Size))
	}
	return nft.Network(uint32(f.Offset-checks.HeaderSize), uint32(f.Size))
}

// Branch adds a chain that base calls for the untagged frames with one EtherType, and returns a function
// that adds rules to that chain. The rules repeat the protocol so that nft can name their fields.
func Branch(b *nft.Batch, base, chain string, etherType uint16) (rule func(...nft.Expr)) {
	b.Chain(chain)
	b.Rule(base, wireType.Is16(etherType), nft.Jump(chain))
	return func(parts ...nft.Expr) { b.Rule(chain, protocol.Is16(etherType), slices.Concat(parts...)) }
}
