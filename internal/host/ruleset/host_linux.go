package ruleset

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlmsg"
)

// Larger rulesets fail the proof without being decoded. Programs such as kube-proxy change them all
// the time, and decoding 20,000 rules after each change took 0.4 s of CPU time and 300 MB.
const maxChains, maxRules = 1000, 4000

// CheckHost returns nil if no packet filter affects the IP packets that the bridge forwards within
// any of the subnets. Besides r, it considers the older filters of the calling thread's network
// namespace, which send no notifications.
func (r *Ruleset) CheckHost(bridge string, subnets []netip.Prefix) error {
	bridged := callsIPHooks(bridge)
	for _, subnet := range subnets {
		if err := r.Check(Traffic{Bridge: bridge, Subnet: subnet, BridgeNetfilter: bridged}); err != nil {
			return err
		}
		if bridged && legacyTables(subnet) {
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

// callsIPHooks reports whether br_netfilter may pass a bridge's packets to the IP hooks. Either a sysctl
// or the bridge's own option turns that on.
func callsIPHooks(bridge string) bool {
	if !exists("/proc/sys/net/bridge/bridge-nf-call-iptables") {
		return false
	}
	for _, name := range []string{"iptables", "ip6tables"} {
		if value, _ := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-" + name); string(value) != "0\n" {
			return true
		}
	}
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return true
	}
	defer conn.Close()
	list, err := nlmsg.Request(conn, unix.RTM_GETLINK, 0, make([]byte, unix.SizeofIfInfomsg), nlmsg.Attr(unix.IFLA_IFNAME, []byte(bridge+"\x00")))
	if err != nil || len(list) != 1 {
		return true
	}
	options := nlmsg.After(unix.SizeofIfInfomsg, list[0].Data).Get(unix.IFLA_LINKINFO).Get(unix.IFLA_INFO_DATA)
	return options.Get(unix.IFLA_BR_NF_CALL_IPTABLES).Number() != 0 || options.Get(unix.IFLA_BR_NF_CALL_IP6TABLES).Number() != 0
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

// Read returns the nftables rules of the calling thread's network namespace. The result may be
// inconsistent if the rules change meanwhile, so the caller must watch for changes.
func Read() (*Ruleset, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var dumps [2][]netlink.Message
	for i, d := range []struct {
		kind  netlink.HeaderType
		name  string
		limit int
	}{{unix.NFT_MSG_GETCHAIN, "chains", maxChains}, {unix.NFT_MSG_GETRULE, "rules", maxRules}} {
		if dumps[i], err = nlmsg.Request(conn, unix.NFNL_SUBSYS_NFTABLES<<8|d.kind, netlink.Dump, make([]byte, headerLen)); err != nil {
			return nil, err
		}
		if len(dumps[i]) > d.limit {
			return &Ruleset{unread: fmt.Errorf("more than %d nftables %s are too many to check", d.limit, d.name)}, nil
		}
	}
	r, err := parse(dumps[0], dumps[1])
	if err != nil {
		return nil, err
	}
	r.sets = readSets(conn)
	return r, nil
}
