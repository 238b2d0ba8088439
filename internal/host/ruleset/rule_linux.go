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

// Verdicts of netfilter. Apart from verdictAccept, only the verdicts of nftables, such as unix.NFT_JUMP,
// have no effect on the packet.
const (
	verdictEffect = 0 // NF_DROP, which also stands for logging, marking, NAT and so on
	verdictAccept = 1
)

// outcome is what a rule does to the packets that match it.
type outcome struct {
	match   match
	verdict int32
	chain   string // target of a jump
}

// decide returns the outcome for the verdict in the data of an immediate expression or a map element.
func decide(m match, data attributes) outcome {
	v := data.nested(unix.NFTA_DATA_VERDICT)
	return outcome{match: m, verdict: int32(v.uint32(unix.NFTA_VERDICT_CODE)), chain: v.string(unix.NFTA_VERDICT_CHAIN)}
}

// rule evaluates the expressions of a rule up to the first that decides or has an effect.
func (w *walk) rule(rule []expression) (o outcome) {
	var regs registers
	counts := false
	for _, e := range rule {
		m := possibly
		switch {
		case e.name == "counter", e.name == "objref" && e.uint32(unix.NFTA_OBJREF_IMM_TYPE) == unix.NFT_OBJECT_COUNTER:
			m, counts = always, true
		case e.name == "meta" && e.has(unix.NFTA_META_DREG):
			m = regs.load(e.uint32(unix.NFTA_META_DREG), w.packet.meta[e.uint32(unix.NFTA_META_KEY)])
		case e.name == "payload" && e.has(unix.NFTA_PAYLOAD_DREG):
			value := w.packet.payload(e.uint32(unix.NFTA_PAYLOAD_BASE), e.uint32(unix.NFTA_PAYLOAD_OFFSET), e.uint32(unix.NFTA_PAYLOAD_LEN))
			m = regs.load(e.uint32(unix.NFTA_PAYLOAD_DREG), value)
		case e.name == "bitwise" && e.has(unix.NFTA_BITWISE_MASK):
			value := masked(regs.at(e.uint32(unix.NFTA_BITWISE_SREG)), e.data(unix.NFTA_BITWISE_MASK), e.data(unix.NFTA_BITWISE_XOR))
			m = regs.load(e.uint32(unix.NFTA_BITWISE_DREG), value)
		case e.name == "cmp":
			m = compare(regs.at(e.uint32(unix.NFTA_CMP_SREG)), e.uint32(unix.NFTA_CMP_OP), e.data(unix.NFTA_CMP_DATA))
		case e.name == "immediate" && e.uint32(unix.NFTA_IMMEDIATE_DREG) != unix.NFT_REG_VERDICT:
			m = regs.load(e.uint32(unix.NFTA_IMMEDIATE_DREG), exactly(e.data(unix.NFTA_IMMEDIATE_DATA)))
		case e.name == "immediate":
			return decide(o.match, e.nested(unix.NFTA_IMMEDIATE_DATA))
		case e.name == "range":
			value := regs.at(e.uint32(unix.NFTA_RANGE_SREG))
			from := compare(value, unix.NFT_CMP_GTE, e.data(unix.NFTA_RANGE_FROM_DATA))
			to := compare(value, unix.NFT_CMP_LTE, e.data(unix.NFTA_RANGE_TO_DATA))
			m = max(from, to).invertedIf(e.uint32(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ)
		case e.name == "lookup" && !e.has(unix.NFTA_LOOKUP_DREG):
			m, _ = w.lookup(e, &regs)
			m = m.invertedIf(e.uint32(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0)
		case e.name == "lookup" && e.uint32(unix.NFTA_LOOKUP_DREG) == unix.NFT_REG_VERDICT:
			found, data := w.lookup(e, &regs)
			// After the verdict "continue", the kernel would evaluate the rest of the rule.
			if result := decide(o.match, data); found == always && result.verdict != unix.NFT_CONTINUE {
				return result
			}
			return outcome{match: max(o.match, found), verdict: verdictEffect}
		case e.name == "ct" && e.has(unix.NFTA_CT_DREG) && e.uint32(unix.NFTA_CT_KEY) == unix.NFT_CT_STATE && w.packet.state != 0:
			m = regs.load(e.uint32(unix.NFTA_CT_DREG), register32(w.packet.state))
		case e.name == "ct" && e.has(unix.NFTA_CT_DREG), e.name == "lookup", e.name == "fib", e.name == "byteorder":
			regs = registers{} // these only read, but overwrite a register
		case isStatelessMatch(e):
			m = w.packet.iptablesMatch(e)
		default:
			return outcome{match: o.match, verdict: verdictEffect}
		}
		if o.match = max(o.match, m); o.match == never {
			return o
		}
	}
	if counts && w.packet.mustBeCounted { // a counter without a verdict exists for accounting
		return outcome{match: o.match, verdict: verdictEffect}
	}
	return outcome{match: o.match, verdict: unix.NFT_CONTINUE}
}

func (w *walk) lookup(e expression, regs *registers) (match, attributes) {
	s := w.rules.sets[chainName{w.base.family, w.base.table, e.string(unix.NFTA_LOOKUP_SET)}]
	return s.lookup(regs.at(e.uint32(unix.NFTA_LOOKUP_SREG)))
}

// translatesInto reports whether a rule may replace an address with an address in the subnet.
// Masquerading and redirection choose an address of the host, so their replies are not forwarded
// between ports.
func translatesInto(rule []expression, subnet netip.Prefix) bool {
	var regs registers
	for _, e := range rule {
		switch target := e.string(unix.NFTA_MATCH_NAME); {
		case e.name == "immediate":
			regs.load(e.uint32(unix.NFTA_IMMEDIATE_DREG), exactly(e.data(unix.NFTA_IMMEDIATE_DATA)))
		case e.name == "nat" && (e.uint32(unix.NFTA_NAT_FAMILY) == unix.NFPROTO_IPV4) == subnet.Addr().Is4() && e.has(unix.NFTA_NAT_REG_ADDR_MIN):
			last := regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MIN))
			if e.has(unix.NFTA_NAT_REG_ADDR_MAX) {
				last = regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MAX))
			}
			return overlaps(regs.at(e.uint32(unix.NFTA_NAT_REG_ADDR_MIN)), last, subnet)
		case e.name == "target" && (target == "DNAT" || target == "SNAT" || target == "NETMAP"):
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
