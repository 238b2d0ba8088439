package flowlog

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/overweave/overweave/internal/host/ruleset"
)

// filtering says for which IP versions a bridge passes its frames through netfilter.
type filtering struct{ v4, v6 bool }

// safeFiltering returns the options that the bridge needs for connection tracking to see the subnets.
// The options also subject the frames to the host's firewall, so it fails if a rule may affect them.
func safeFiltering(c Config) (f filtering, err error) {
	subnets := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	if c.Subnets != nil {
		subnets = c.Subnets()
	}
	var rules *ruleset.Ruleset
	for _, subnet := range subnets {
		option, sysctl, multicast := &f.v4, "bridge-nf-call-iptables", netip.MustParsePrefix("224.0.0.0/4")
		if subnet.Addr().Is6() {
			option, sysctl, multicast = &f.v6, "bridge-nf-call-ip6tables", netip.MustParsePrefix("ff00::/8")
		}
		value, err := os.ReadFile("/proc/sys/net/bridge/" + sysctl)
		if err != nil {
			return filtering{}, errors.New("the kernel module br_netfilter is not loaded; `modprobe br_netfilter` loads it, and subjects all bridges to the host's firewall")
		}
		if string(bytes.TrimSpace(value)) != "0" { // the frames pass the firewall anyway
			continue
		}
		if rules == nil {
			if rules, err = ruleset.Read(); err != nil {
				return filtering{}, fmt.Errorf("read firewall rules: %w", err)
			}
		}
		// Multicast is checked too, because neighbour discovery depends on it.
		if err := cmp.Or(rules.CheckFiltering(c.Bridge, subnet), rules.CheckFiltering(c.Bridge, multicast)); err != nil {
			return filtering{}, fmt.Errorf("recording would subject the containers' traffic to the host's firewall: %w; "+
				"accept traffic within %s there, or set net.bridge.%s=1 to have it filtered", err, c.Bridge, sysctl)
		}
		*option = true
	}
	return f, nil
}
