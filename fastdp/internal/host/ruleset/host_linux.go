package ruleset

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// CheckHost returns nil if no packet filter affects the IP packets that the bridge forwards within
// any of the subnets. Besides r, it considers the older filters of the calling thread's network
// namespace, which send no notifications. It remembers its results for r, so it is cheap to repeat, but
// not safe for concurrent use.
func (r *Ruleset) CheckHost(bridge string, subnets []netip.Prefix) error {
	bridged := CallsIPHooks(bridge, false) || CallsIPHooks(bridge, true)
	if len(r.checked) > 2*len(subnets) {
		r.checked = nil // most of these subnets are gone
	}
	for i, subnet := range subnets {
		if err := r.checkOnce(Traffic{Bridge: bridge, Subnet: subnet, BridgeNetfilter: bridged}); err != nil {
			return err
		}
		if newFamily := i == 0 || subnet.Addr().Is6() != subnets[i-1].Addr().Is6(); bridged && newFamily && legacyTables(subnet) {
			return errLegacy
		}
	}
	switch {
	case exists("/sys/module/ebtable_filter"), exists("/sys/module/ebtable_nat"), exists("/sys/module/ebtable_broute"):
		return errors.New("ebtables-legacy is loaded, and its rules cannot be checked")
	case bridged && usesIPVS():
		return errIPVS
	}
	return nil
}

// checkOnce is like Check, but does not repeat a successful proof.
func (r *Ruleset) checkOnce(t Traffic) error {
	if r.checked[t] {
		return nil
	}
	if r.checked == nil {
		r.checked = map[Traffic]bool{}
	}
	err := r.Check(t)
	r.checked[t] = err == nil
	return err
}

// CallsIPHooks reports whether br_netfilter may pass a bridge's IPv4 or IPv6 packets to the IP hooks.
// Either a sysctl or the bridge's own option turns that on.
func CallsIPHooks(bridge string, ipv6 bool) bool {
	sysctl := "/proc/sys/net/bridge/bridge-nf-call-iptables"
	if ipv6 {
		sysctl = "/proc/sys/net/bridge/bridge-nf-call-ip6tables"
	}
	if value, err := os.ReadFile(sysctl); string(value) != "0\n" {
		return !errors.Is(err, os.ErrNotExist)
	}
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return true
	}
	defer conn.Close()
	v4, v6, err := BridgeOptions(conn, bridge)
	if err != nil {
		return !errors.Is(err, unix.ENODEV)
	}
	return ipv6 && v6 || !ipv6 && v4
}

// BridgeOptions reads a bridge's options nf_call_iptables and nf_call_ip6tables over an rtnetlink connection.
func BridgeOptions(conn *netlink.Conn, bridge string) (ipv4, ipv6 bool, err error) {
	list, err := nlmsg.Request(conn, unix.RTM_GETLINK, 0, make([]byte, unix.SizeofIfInfomsg), nlmsg.Attr(unix.IFLA_IFNAME, []byte(bridge+"\x00")))
	if err != nil {
		return false, false, err
	}
	if len(list) != 1 {
		return false, false, fmt.Errorf("%d responses for the device %s", len(list), bridge)
	}
	options := nlmsg.After(unix.SizeofIfInfomsg, list[0].Data).Get(unix.IFLA_LINKINFO).Get(unix.IFLA_INFO_DATA)
	return options.Get(unix.IFLA_BR_NF_CALL_IPTABLES).Number() != 0, options.Get(unix.IFLA_BR_NF_CALL_IP6TABLES).Number() != 0, nil
}

// CheckLegacy returns an error if a filter outside nftables may affect the host's own IPv4 packets.
func CheckLegacy() error {
	switch {
	case legacyTables(netip.PrefixFrom(netip.IPv4Unspecified(), 0)):
		return errLegacy
	case usesIPVS():
		return errIPVS
	}
	return nil
}

// CheckFiltering returns nil if passing the bridge's packets within a subnet through the IP hooks would
// make no difference to them.
func (r *Ruleset) CheckFiltering(bridge string, subnet netip.Prefix) error {
	if legacyTables(subnet) {
		return errLegacy
	}
	return r.Check(Traffic{Bridge: bridge, Subnet: subnet, BridgeNetfilter: true, onlyIP: true})
}

var (
	errLegacy = errors.New("iptables-legacy is in use, and its rules cannot be checked")
	errIPVS   = errors.New("IPVS services may translate addresses")
)

func usesIPVS() bool { return lines("/proc/thread-self/net/ip_vs") > 3 } // the heading has three lines

func legacyTables(subnet netip.Prefix) bool {
	if subnet.Addr().Is6() {
		return lines("/proc/thread-self/net/ip6_tables_names") > 0
	}
	return lines("/proc/thread-self/net/ip_tables_names") > 0
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, os.ErrNotExist)
}

func lines(path string) int {
	data, _ := os.ReadFile(path) // the file is missing if the module is not loaded
	return bytes.Count(data, []byte("\n"))
}
