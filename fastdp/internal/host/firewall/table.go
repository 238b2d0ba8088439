package firewall

import (
	"net/netip"
	"slices"
)

// A table is the description of one of our nftables tables. A table without chains is not created.
type table struct {
	chains []chain // a chain comes before the chains that jump to it
	sets   []*addrSet

	workloads []workloadSet
	records   bool // the rules use the verdict record
}

type chain struct {
	name  string
	hook  hook
	rules []rule
}

// A hook is the point at which the kernel calls a chain.
type hook uint8

const (
	noHook hook = iota // only other chains call it
	inputHook
	forwardHook
	natHook // for source NAT, after routing
)

func (t table) has(h hook) bool {
	return slices.ContainsFunc(t.chains, func(c chain) bool { return c.hook == h })
}

// A flow describes the first packet of a connection that the host routes. Its destination is the address
// after DNAT, and its source the address before masquerading.
type flow struct {
	in, out   string
	from      netip.Addr
	to        netip.AddrPort
	protocol  protocol
	published bool
}

func (r rule) matches(f flow) bool {
	return r.in.matches(f.in) && r.out.matches(f.out) &&
		r.from.matches(f.from) && r.to.matches(f.to.Addr()) && r.fromWorkload.matches(f.from) && r.toSet.matches(f.to.Addr()) &&
		(r.protocol == 0 || r.protocol == f.protocol) && (r.port == 0 || r.port == f.to.Port()) &&
		r.state.matches(f)
}

func (s state) matches(f flow) bool {
	switch s {
	case published:
		return f.published
	case unpublished:
		return !f.published
	}
	return s == anyState
}

// judge returns what the table's chains at a hook do with a flow: accept, drop, reject or masquerade.
func (t table) judge(h hook, f flow) verdict {
	for _, c := range t.chains {
		if c.hook != h {
			continue
		}
		if v := t.run(c.name, f); v != accept && v != goBack {
			return v
		}
	}
	return accept
}

// run returns the verdict of a chain, which is goBack if the flow reaches the chain's end.
func (t table) run(name string, f flow) verdict {
	i := slices.IndexFunc(t.chains, func(c chain) bool { return c.name == name })
	for _, r := range t.chains[i].rules {
		switch {
		case !r.matches(f), r.verdict == record:
		case r.verdict == goTo:
			return t.run(r.chain, f)
		case r.verdict != jump:
			return r.verdict
		default:
			if v := t.run(r.chain, f); v != goBack {
				return v
			}
		}
	}
	return goBack
}
