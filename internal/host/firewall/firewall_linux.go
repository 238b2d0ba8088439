package firewall

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/privilege"
)

// filterAttempts is the number of attempts if another program changes the same rules concurrently.
const filterAttempts = 5

// Ensure creates the missing rules of f, and removes the rules of earlier calls that are no
// longer needed. Rules that are still needed stay in effect all the time, and the rules of other
// programs are neither changed nor moved.
//
// Masquerading and isolation have tables of their own, named after the bridge. A table cannot override
// a drop in another table, so forwarded traffic must be accepted in the chain that would drop it. If
// the host has the FORWARD chain of iptables-nft, as with Docker, Kubernetes or ufw, Ensure adds
// rules with a comment to it. They override the chain's default but not its explicit denials.
//
// Obstacles are also returned with an error. The error wraps [errors.ErrUnsupported] if the kernel has
// no nftables.
func Ensure(f Rules) (done Result, err error) {
	err = device.CheckNames(f.Bridge)
	if err == nil {
		err = device.CheckAddresses(f.Exposed...)
	}
	if err == nil && f.Isolated != "" {
		err = device.CheckNames(f.Isolated)
	}
	if err != nil {
		return done, err
	}
	err = done.apply(f, false, true)
	if err == nil {
		err = done.apply(f, true, true)
	}
	done.Obstacles = hostObstacles(f)
	return done, privilege.Wrap(err, "the packet filter")
}

// EnsureTunnelGuard is a cheaper [Ensure] for the case that only f.Tunnels has changed.
func EnsureTunnelGuard(f Rules) error {
	return privilege.Wrap(new(Result).isolate(f), "the packet filter")
}

// Remove removes the rules for a bridge. It is no error if there are none.
func Remove(bridge string) error {
	f := Rules{Bridge: bridge}
	return errors.Join(removeRules(f), removeRules(f.family(true)))
}

func removeRules(f Rules) error {
	if err := device.CheckNames(f.Bridge); err != nil {
		return err
	}
	err := new(Result).apply(f, f.only6, false)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return privilege.Wrap(err, "the packet filter")
}

// apply applies the rules of one IP version. If accept is false, it omits the forwarding rules. It
// accepts forwarded traffic last, so that no connection starts without its masquerading.
func (done *Result) apply(f Rules, v6, accept bool) (err error) {
	ip := nft.IPv6
	if !v6 {
		ip = nft.IPv4
		err = done.isolate(f)
	}
	f = f.family(v6)
	if err = errors.Join(err, done.masquerade(f, ip)); err != nil {
		return err
	}
	var wanted []string
	if accept {
		wanted = f.forwarding()
	}
	var forward Result
	for range filterAttempts {
		err = nft.Do(0, func(conn *nftables.Conn) error {
			there, err := readRules(conn, f.Bridge, ip.Family)
			if err == nil {
				forward = there.change(conn, wanted)
			}
			return err
		})
		if !errors.Is(err, os.ErrNotExist) { // otherwise a rule was deleted after it was read
			break
		}
	}
	if err == nil {
		done.Added, done.Removed, done.Moved = append(done.Added, forward.Added...), done.Removed+forward.Removed, done.Moved+forward.Moved
	}
	return err
}

// masquerade maintains the table for address translation.
func (done *Result) masquerade(f Rules, ip *nft.IP) error {
	rules := append(f.routeTranslation(), f.translation()...)
	if len(rules) == 0 {
		return done.remove(ip.Family, f.Bridge)
	}
	return done.sync(ip.Family, f.Bridge, map[string][]string{"postrouting": rules}, func(b *nft.Batch) {
		b.BaseChain("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource)
		b.Set(nftables.Set{Name: localSetName, KeyType: ip.Addr})
		for _, addr := range f.Local {
			if addr.IsValid() {
				b.Add(localSetName, nftables.SetElement{Key: addr.AsSlice()})
			}
		}
	})
}

// isolate maintains the table for [Rules.Isolated], a gateway and the tunnels. It covers both IP versions, because the peer
// ports are also reachable via the link-local IPv6 address of the isolated device.
func (done *Result) isolate(f Rules) error {
	rules := f.isolation()
	isolates := f.Isolated != "" || len(rules["subnet-routes"]) > 0
	if !isolates && f.Tunnels.Empty() {
		return done.remove(nftables.TableFamilyINet, f.Bridge)
	}
	return done.sync(nftables.TableFamilyINet, f.Bridge, rules, func(b *nft.Batch) {
		if !f.Tunnels.Empty() {
			f.Tunnels.Add(b)
			if isolates || f.Masquerade && len(f.Exposed) > 0 { // connection tracking is on anyway
				f.Tunnels.AddNAT(b, f.Bridge)
			}
		}
		if !isolates {
			return
		}
		b.BaseChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter)
		b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityFilter)
		if len(rules["subnet-routes"]) == 0 {
			return
		}
		b.BaseChain("subnet-routes", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter)
		b.Set(nftables.Set{Name: workloadSet, KeyType: nft.IPv4.Addr})
		b.Set(nftables.Set{Name: workloadSet6, KeyType: nft.IPv6.Addr})
		for _, addr := range f.Workloads {
			if addr.Is4() {
				b.Add(workloadSet, nftables.SetElement{Key: addr.AsSlice()})
			} else if addr.Is6() {
				b.Add(workloadSet6, nftables.SetElement{Key: addr.AsSlice()})
			}
		}
	})
}

func (done *Result) remove(family nftables.TableFamily, bridge string) error {
	removed, err := nft.NewTable(family, Table(bridge), 0).Remove()
	done.Removed += removed
	return err
}

// sync gives one of our tables the chains and sets that declare adds, and rules by chain.
func (done *Result) sync(family nftables.TableFamily, bridge string, rules map[string][]string, declare func(*nft.Batch)) error {
	table := nft.NewTable(family, Table(bridge), 0)
	text := map[nft.RuleID]string{}
	d, err := table.Sync(func(b *nft.Batch) {
		declare(b)
		for _, chain := range []string{"forward", "subnet-routes", "input", "postrouting"} {
			for _, rule := range rules[chain] {
				text[b.Rule(chain, compile(rule))] = rule
			}
		}
	})
	for _, id := range d.Added {
		done.Added = append(done.Added, cmp.Or(text[id], "the guard of the tunnels"))
	}
	done.Added = slices.Compact(done.Added)
	done.Removed += d.Removed
	return err
}

// Watch is like [Watch] for the changes after which [Ensure] may have work to do. The
// kernel does not report changes by iptables-legacy.
func Watch(ctx context.Context, bridge string, f func()) error {
	own := nft.Identifier(Table(bridge))
	matters := func(c nft.Change) bool {
		ourRule := c.Kind == unix.NFT_MSG_NEWRULE && bytes.Contains(c.Data, []byte(markPrefix))
		return c.Table == own || c.Table == "filter" && bytes.Contains(c.Data, []byte("FORWARD\x00")) && !ourRule
	}
	return privilege.Wrap(nft.Watch(ctx, 0, matters, f), "watching the packet filter")
}
