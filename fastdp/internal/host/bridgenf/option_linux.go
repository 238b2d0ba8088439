package bridgenf

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Options say for which IP versions one bridge passes its packets through netfilter, even while the sysctls
// bridge-nf-call-iptables and bridge-nf-call-ip6tables are 0. Those sysctls would affect all other bridges too.
type Options struct{ IPv4, IPv6 bool }

// Needed returns the options that a bridge needs for netfilter to see the subnets. The options also subject the
// packets to the host's firewall, so Needed fails if a rule may affect them. The error starts with the purpose.
func Needed(purpose, bridge string, subnets []netip.Prefix) (f Options, err error) {
	var rules *ruleset.Ruleset
	for _, subnet := range subnets {
		option, sysctl, multicast := &f.IPv4, "bridge-nf-call-iptables", netip.MustParsePrefix("224.0.0.0/4")
		if subnet.Addr().Is6() {
			option, sysctl, multicast = &f.IPv6, "bridge-nf-call-ip6tables", netip.MustParsePrefix("ff00::/8")
		}
		value, err := os.ReadFile("/proc/sys/net/bridge/" + sysctl)
		if err != nil {
			return Options{}, notLoaded("all bridges")
		}
		if string(bytes.TrimSpace(value)) != "0" { // the frames pass the firewall anyway
			continue
		}
		if rules == nil {
			if rules, err = ruleset.Read(); err != nil {
				return Options{}, fmt.Errorf("read firewall rules: %w", err)
			}
		}
		// Multicast is checked too, because neighbour discovery depends on it.
		if err := cmp.Or(rules.CheckFiltering(bridge, subnet), rules.CheckFiltering(bridge, multicast)); err != nil {
			return Options{}, fmt.Errorf("%s would subject the containers' traffic to the host's firewall: %w; "+
				"accept traffic within %s there, or set net.bridge.%s=1 to have it filtered", purpose, err, bridge, sysctl)
		}
		*option = true
	}
	return f, nil
}

// Set sets the options of a bridge. They stay on while the bridge has access rules, because its restricted workloads
// would be cut off without them.
func Set(bridge string, o Options) error {
	if o != (Options{true, true}) {
		if chains, _ := nft.NewTable(nftables.TableFamilyBridge, ruleset.AccessTables+bridge, 0).Chains(); len(chains) > 0 {
			o = Options{true, true}
		}
	}
	if err := write(bridge, o); err != nil {
		return fmt.Errorf("set nf_call_iptables of bridge %s: %w", bridge, err)
	}
	return nil
}

// write leaves options alone that are correct, because the kernel notifies the device's watchers of every write.
func write(bridge string, o Options) error {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	ipv4, ipv6, err := ruleset.BridgeOptions(conn, bridge)
	if err != nil || o == (Options{ipv4, ipv6}) {
		return err
	}
	header, name := make([]byte, unix.SizeofIfInfomsg), nlmsg.Attr(unix.IFLA_IFNAME, []byte(bridge+"\x00"))
	value := map[bool][]byte{false: {0}, true: {1}}
	data := nlmsg.Attr(unix.IFLA_INFO_DATA, nlmsg.Attr(unix.IFLA_BR_NF_CALL_IPTABLES, value[o.IPv4]), nlmsg.Attr(unix.IFLA_BR_NF_CALL_IP6TABLES, value[o.IPv6]))
	_, err = nlmsg.Request(conn, unix.RTM_NEWLINK, netlink.Acknowledge, header, name, nlmsg.Attr(unix.IFLA_LINKINFO, nlmsg.Attr(unix.IFLA_INFO_KIND, []byte("bridge")), data))
	return err
}
