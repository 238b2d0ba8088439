package firewall

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/privilege"
)

const (
	policySets     = "weave-" // prefix of the sets of the policy controller
	policyLogGroup = 86
)

// RemoveWeaveNetPolicy removes the rules of Weave Net 2.8 and of its policy controller for a bridge, with the address sets of the
// controller. They drop what these sets do not know. Call it when other rules enforce the network policies. It is no error if there
// are none. The rules stay while the containers, which are in the given subnets, depend on them. It does not wait
// for the lock of iptables-legacy.
func RemoveWeaveNetPolicy(bridge string, subnets ...netip.Prefix) (removed []string, err error) {
	if err := device.CheckNames(bridge); err != nil {
		return nil, err
	}
	found := WeaveNetRules{controller: true, replaced: true, subnets: subnets}
	if err := found.remove(bridge); err != nil {
		return found.Removed, privilege.Wrap(err, "removing the policy rules of Weave Net")
	}
	sets, err := addressSets()
	for pass := 0; pass < 2 && err == nil; pass++ { // sets that are members of others go in the second pass
		sets = slices.DeleteFunc(sets, func(name string) bool {
			if !strings.HasPrefix(name, policySets) {
				return true
			}
			e := netlink.IpsetDestroy(name)
			switch {
			case e == nil:
				found.Removed = append(found.Removed, "set "+name)
			case pass > 0:
				err = errors.Join(err, fmt.Errorf("%s: %w", name, e))
			}
			return e == nil
		})
	}
	return found.Removed, privilege.Wrap(err, "removing the address sets of Weave Net")
}

// addressSets returns the names of the sets for iptables, none if the kernel does not support them.
func addressSets() (names []string, err error) {
	const onlyNames = 1 << 1 // IPSET_FLAG_LIST_SETNAME
	r := nl.NewNetlinkRequest(nl.IPSET_CMD_LIST|unix.NFNL_SUBSYS_IPSET<<8, unix.NLM_F_DUMP)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_INET, Version: nl.NFNETLINK_V0})
	r.AddData(nl.NewRtAttr(nl.IPSET_ATTR_PROTOCOL, nl.Uint8Attr(nl.IPSET_PROTOCOL)))
	r.AddData(nl.NewRtAttr(nl.IPSET_ATTR_FLAGS|unix.NLA_F_NET_BYTEORDER, binary.BigEndian.AppendUint32(nil, onlyNames)))
	answers, err := r.Execute(unix.NETLINK_NETFILTER, 0)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPROTONOSUPPORT) || errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	for _, a := range answers {
		if name := nlmsg.After(nl.SizeofNfgenmsg, a).Get(nl.IPSET_ATTR_SETNAME); name != nil {
			names = append(names, name.Text())
		}
	}
	return names, err
}

// denies reports whether a rule of iptables-nft is one with which the policy controller ends: it logs or drops all that leaves by
// the bridge.
func denies(r *nftables.Rule, bridge string) bool {
	if identity(r.Exprs) == identity(rule{out: named(bridge), verdict: drop}.compile(false)) {
		return true
	}
	return mentions(r, bridge) && slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		l, ok := e.(*expr.Log)
		return ok && l.Group == policyLogGroup
	})
}

// mentions reports whether a rule contains a comparison with the name of a device.
func mentions(r *nftables.Rule, device string) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		c, ok := e.(*expr.Cmp)
		return ok && unix.ByteSliceToString(c.Data) == device
	})
}
