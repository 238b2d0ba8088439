package ruleset

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

// match says whether the packets of a class match a rule.
type match int

const (
	always match = iota
	possibly
	never
)

func certainly(matches bool) match {
	if matches {
		return always
	}
	return never
}

func (m match) invertedIf(invert bool) match {
	if invert {
		return never - m // swaps always and never
	}
	return m
}

// Verdicts, in addition to those of nftables such as unix.NFT_JUMP.
const (
	verdictDrop   = 0       // NF_DROP
	verdictAccept = 1       // NF_ACCEPT
	verdictQueue  = 3       // NF_QUEUE
	verdictReject = 1 << 30 // not a verdict of the kernel, which sends an error and then drops
)

type verdict struct {
	code  int32
	chain string // target of a jump
}

// verdictIn decodes the data of an immediate expression or of a map element.
func verdictIn(data attributes) verdict {
	v := data.nested(unix.NFTA_DATA_VERDICT)
	return verdict{int32(v.uint32(unix.NFTA_VERDICT_CODE)), v.string(unix.NFTA_VERDICT_CHAIN)}
}

// outcome is what a rule does to a class of packets.
type outcome struct {
	match    match
	verdicts []verdict // that a matching packet may get; at most one if the rule always matches
	effect   bool      // the rule may log, mark or translate a packet, or do something unknown
}

func (o outcome) with(v verdict) outcome {
	o.verdicts = []verdict{v}
	return o
}

// rule evaluates the expressions of a rule up to the first that decides.
func (w *walk) rule(rule []expression) (o outcome) {
	var regs registers
	counts := false
	for _, e := range rule {
		m, readsOnly := w.test(e, &regs)
		switch target := e.target(); {
		case readsOnly:
		case e.name == "counter", e.name == "objref" && e.uint32(unix.NFTA_OBJREF_IMM_TYPE) == unix.NFT_OBJECT_COUNTER:
			m, counts = always, true
		case e.name == "immediate":
			return o.with(verdictIn(e.nested(unix.NFTA_IMMEDIATE_DATA)))
		case e.name == "lookup":
			return w.dispatch(e, &regs, o)
		case e.name == "reject", target == "REJECT":
			return o.with(verdict{code: verdictReject})
		case e.name == "queue", target == "NFQUEUE":
			return o.with(verdict{code: verdictQueue})
		default:
			m, o.effect, regs = w.packet.goesOnAfter(e), true, registers{}
		}
		if o.match = max(o.match, m); o.match == never {
			return o
		}
	}
	o.effect = o.effect || counts && w.packet.mustBeCounted // a counter without a verdict exists for accounting
	return o
}

// test evaluates an expression if it only reads the packet and the registers.
func (w *walk) test(e expression, regs *registers) (m match, ok bool) {
	switch p := w.packet; {
	case e.name == "meta" && e.has(unix.NFTA_META_DREG):
		return regs.load(e.uint32(unix.NFTA_META_DREG), p.meta[e.uint32(unix.NFTA_META_KEY)]), true
	case e.name == "payload" && e.has(unix.NFTA_PAYLOAD_DREG):
		value := p.payload(e.uint32(unix.NFTA_PAYLOAD_BASE), e.uint32(unix.NFTA_PAYLOAD_OFFSET), e.uint32(unix.NFTA_PAYLOAD_LEN))
		return regs.load(e.uint32(unix.NFTA_PAYLOAD_DREG), value), true
	case e.name == "ct" && e.has(unix.NFTA_CT_DREG):
		return regs.load(e.uint32(unix.NFTA_CT_DREG), p.conntrack(e.uint32(unix.NFTA_CT_KEY))), true
	case e.name == "fib":
		return regs.load(e.uint32(unix.NFTA_FIB_DREG), p.fib(e.uint32(unix.NFTA_FIB_RESULT), e.uint32(unix.NFTA_FIB_FLAGS))), true
	case e.name == "bitwise" && e.has(unix.NFTA_BITWISE_MASK):
		value := masked(regs.at(e.uint32(unix.NFTA_BITWISE_SREG)), e.data(unix.NFTA_BITWISE_MASK), e.data(unix.NFTA_BITWISE_XOR))
		return regs.load(e.uint32(unix.NFTA_BITWISE_DREG), value), true
	case e.name == "immediate" && e.uint32(unix.NFTA_IMMEDIATE_DREG) != unix.NFT_REG_VERDICT:
		return regs.load(e.uint32(unix.NFTA_IMMEDIATE_DREG), exactly(e.data(unix.NFTA_IMMEDIATE_DATA))), true
	case e.name == "cmp":
		return compare(regs.at(e.uint32(unix.NFTA_CMP_SREG)), e.uint32(unix.NFTA_CMP_OP), e.data(unix.NFTA_CMP_DATA)), true
	case e.name == "range":
		m = between(regs.at(e.uint32(unix.NFTA_RANGE_SREG)), e.data(unix.NFTA_RANGE_FROM_DATA), e.data(unix.NFTA_RANGE_TO_DATA))
		return m.invertedIf(e.uint32(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ), true
	case e.name == "lookup" && !e.has(unix.NFTA_LOOKUP_DREG):
		return w.lookup(e, regs).match.invertedIf(e.uint32(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0), true
	case e.name == "lookup" && e.uint32(unix.NFTA_LOOKUP_DREG) != unix.NFT_REG_VERDICT, e.name == "byteorder":
		*regs = registers{} // these overwrite a register
		return possibly, true
	case isStatelessMatch(e):
		return p.iptablesMatch(e), true
	}
	return possibly, false
}

// goesOnAfter reports whether the kernel evaluates the rest of a rule after an expression with an effect.
func (p *packet) goesOnAfter(e expression) match {
	switch e.name {
	case "log", "meta", "ct", "notrack":
		return always
	case "limit": // assume a rate below the limit
		return always.invertedIf(e.uint32(unix.NFTA_LIMIT_FLAGS)&unix.NFT_LIMIT_F_INV != 0)
	case "match":
		return p.iptablesMatch(e)
	}
	return possibly
}

// dispatch completes the outcome of a rule that ends with a verdict map.
func (w *walk) dispatch(e expression, regs *registers, o outcome) outcome {
	f := w.lookup(e, regs)
	o.match, o.verdicts = max(o.match, f.match), f.verdicts
	// After the verdict "continue", the kernel would evaluate the rest of the rule.
	o.effect = o.effect || f.match == possibly || f.match == always && f.verdicts[0].code == unix.NFT_CONTINUE
	if f.match == possibly && len(f.verdicts) == 0 { // the map was not read
		o.verdicts = []verdict{{code: verdictAccept}, {code: verdictDrop}}
	}
	return o
}

func (w *walk) lookup(e expression, regs *registers) found {
	return w.source.lookup(Chain{w.base.Family, w.base.Table, e.string(unix.NFTA_LOOKUP_SET)}, regs.at(e.uint32(unix.NFTA_LOOKUP_SREG)))
}

// translatesInto reports whether a rule may replace an address with an address in the subnet.
// Masquerading and redirection choose an address of the host, so their replies are not forwarded
// between ports.
func translatesInto(rule []expression, subnet netip.Prefix) bool {
	var regs registers
	for _, e := range rule {
		switch target := e.target(); {
		case e.name == "immediate":
			regs.load(e.uint32(unix.NFTA_IMMEDIATE_DREG), exactly(e.data(unix.NFTA_IMMEDIATE_DATA)))
		case e.name == "nat" && (e.uint32(unix.NFTA_NAT_FAMILY) == unix.NFPROTO_IPV4) == subnet.Addr().Is4() && e.has(unix.NFTA_NAT_REG_ADDR_MIN):
			last := regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MIN))
			if e.has(unix.NFTA_NAT_REG_ADDR_MAX) {
				last = regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MAX))
			}
			return overlaps(regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MIN)), last, subnet)
		case target == "DNAT", target == "SNAT", target == "NETMAP":
			info, first, last := e.Get(unix.NFTA_MATCH_INFO), 4, 20 // struct nf_nat_range
			if e.uint32(unix.NFTA_MATCH_REV) == 0 {
				first, last = 8, 12 // struct nf_nat_ipv4_multi_range_compat
			}
			return len(info) < last+4 || overlaps(exactly(info[first:]), exactly(info[last:]), subnet)
		default:
			regs = registers{}
		}
	}
	return false
}

// overlaps reports whether an address range may overlap a subnet. It assumes that for any IPv6 subnet.
func overlaps(first, last []bits, subnet netip.Prefix) bool {
	var from, to [4]byte
	for i := range from {
		if subnet.Addr().Is6() || len(first) < 4 || len(last) < 4 || first[i].known&last[i].known != 0xff {
			return true
		}
		from[i], to[i] = first[i].value, last[i].value
	}
	low, high, start := netip.AddrFrom4(from), netip.AddrFrom4(to), subnet.Masked().Addr()
	return subnet.Contains(low) || low.Compare(start) <= 0 && start.Compare(high) <= 0
}
