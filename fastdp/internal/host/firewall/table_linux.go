package firewall

import (
	"errors"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/privilege"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A tableKind says how one of our tables follows from the Rules.
type tableKind struct {
	family   nftables.TableFamily
	name     func(bridge string) string
	describe func(Rules) table
}

// The indexes of tableKinds. The tables are written in this order, so filters come first.
const filterKind, networksKind = 0, 1

var tableKinds = [...]tableKind{
	filterKind:   {nftables.TableFamilyINet, Table, Rules.filterTable},
	networksKind: {nftables.TableFamilyINet, netmac.Table, Rules.networksTable},
	{nftables.TableFamilyIPv4, Table, func(f Rules) table { return f.natTable(false) }},
	{nftables.TableFamilyIPv6, Table, func(f Rules) table { return f.natTable(true) }},
}

// addTable adds the contents of tableKinds[kind] to a batch, and returns the rules by their IDs.
func addTable(b *nft.Batch, kind int, f Rules, ended *conntrack.Ended) map[nft.RuleID]rule {
	t, rules := tableKinds[kind].describe(f), map[nft.RuleID]rule{}
	if kind == filterKind && !f.Tunnels.Empty() {
		f.Tunnels.Add(b, f.Bridge)
	}

	// The chain for denied connections turns on connection tracking, which the guard of the peer ports does not need.
	deniesConnections := t.has(forwardHook)
	if kind == filterKind {
		t.chains = append(t.chains, f.peerGuard()...)
	}

	for _, set := range t.sets {
		ip := nft.IPv4
		if set.v6 {
			ip = nft.IPv6
		}
		b.Set(nftables.Set{Name: set.name, KeyType: ip.Addr})
		for _, addr := range set.addrs {
			b.Add(set.name, nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	for _, set := range t.workloads {
		set.declare(b)
	}
	if t.records {
		addRefusedChain(b)
	}
	for _, c := range t.chains {
		c.declare(b)
		for _, r := range c.rules {
			if r.isSupported() {
				rules[b.Rule(c.name, r.compile(tableKinds[kind].family == nftables.TableFamilyINet))] = r
			}
		}
	}
	if kind == networksKind {
		addOffers(b, f.Networks)
	}
	if deniesConnections {
		addDeniedChain(b, f.Bridge, ended)
	}
	return rules
}

func (c chain) declare(b *nft.Batch) {
	switch c.hook {
	case noHook:
		b.Chain(c.name)
	case inputHook:
		b.BaseChain(c.name, nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityFilter)
	case forwardHook:
		b.BaseChain(c.name, nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter)
	case natHook:
		b.BaseChain(c.name, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource)
	}
}

// Remove removes the rules for a bridge. It is no error if there are none. It waits up to a minute
// for the lock of iptables-legacy, if it has to change rules there.
func Remove(bridge string) error {
	if err := device.CheckNames(bridge); err != nil {
		return err
	}
	var errs []error
	for _, v6 := range []bool{false, true} {
		_, err := openForward(bridge, v6, nil)
		errs = append(errs, err)
	}
	for _, v6 := range []bool{false, true} {
		_, err := (&legacyForward{v6: v6, wait: xtLockTimeout}).open(bridge, nil)
		errs = append(errs, err)
		if errors.Is(err, errLocked) {
			break
		}
	}

	for _, kind := range tableKinds {
		_, err := nft.NewTable(kind.family, kind.name(bridge), 0).Remove()
		errs = append(errs, err)
	}
	_, err := nft.NewTable(nftables.TableFamilyBridge, bridgedTable(bridge), 0).Remove()
	errs = append(errs, err)
	return privilege.Wrap(errors.Join(errs...), "the packet filter")
}
