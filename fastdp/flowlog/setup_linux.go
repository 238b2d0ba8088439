package flowlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The kernel tracks connections only while some rule needs their state. The Recorder's nftables
// table has such a rule, in a chain that no packet enters. The table also has an empty chain named
// after each sysctl that the Recorder has turned on, so that revert works after a crash.
const (
	trackChain = "track"
	sysctlDir  = "/proc/sys/net/netfilter/"
	accounting = "nf_conntrack_acct"
)

// sysctls must not be 0. Only accounting is essential; a kernel may lack the others.
var sysctls = []string{accounting, "nf_conntrack_timestamp", "nf_conntrack_events"}

func tableOf(bridge string) *nftables.Table {
	return &nftables.Table{Name: "overweave-flows-" + bridge, Family: nftables.TableFamilyINet}
}

// openTable returns a connection to nftables, and the names of the table's chains.
func openTable(table *nftables.Table) (conn *nftables.Conn, names []string, err error) {
	conn, err = nftables.New(nftables.WithSockOptions(func(c *mdnetlink.Conn) error {
		return c.SetDeadline(time.Now().Add(timeout * time.Second))
	}))
	if err != nil {
		return nil, nil, err
	}
	chains, err := conn.ListChainsOfTableFamily(table.Family)
	for _, c := range chains {
		if c.Table.Name == table.Name {
			names = append(names, c.Name)
		}
	}
	return conn, names, err
}

// prepare applies the settings that are missing.
func prepare(bridge string) error {
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		return errors.New("the kernel module br_netfilter is not loaded; run `modprobe br_netfilter` on the host")
	}
	table := tableOf(bridge)
	conn, chains, err := openTable(table)
	if err != nil {
		return fmt.Errorf("nftables table %s: %w", table.Name, err)
	}
	if !slices.Contains(chains, trackChain) {
		conn.AddTable(table)
		chain := conn.AddChain(&nftables.Chain{Table: table, Name: trackChain})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0}},
		}})
	}
	var off []string
	for _, name := range sysctls {
		value, err := os.ReadFile(sysctlDir + name)
		if err != nil && name == accounting {
			return err
		}
		if string(bytes.TrimSpace(value)) == "0" {
			off = append(off, name)
			conn.AddChain(&nftables.Chain{Table: table, Name: name})
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("nftables table %s: %w", table.Name, err)
	}
	for _, name := range off {
		if err := os.WriteFile(sysctlDir+name, []byte("1"), 0); err != nil {
			return err
		}
	}
	return filterBridge(bridge, 1)
}

// revert undoes prepare.
func revert(bridge string) error {
	table := tableOf(bridge)
	conn, chains, err := openTable(table)
	if len(chains) == 0 {
		return nil // if the chains cannot be listed, prepare has failed in the same way
	}
	for _, name := range sysctls {
		if slices.Contains(chains, name) {
			err = errors.Join(err, os.WriteFile(sysctlDir+name, []byte("0"), 0))
		}
	}
	if bridgeErr := filterBridge(bridge, 0); !errors.Is(bridgeErr, unix.ENODEV) && !errors.Is(bridgeErr, unix.EOPNOTSUPP) {
		err = errors.Join(err, bridgeErr)
	}
	conn.DelTable(table)
	return errors.Join(err, conn.Flush())
}

// filterBridge sets whether one bridge passes its frames through netfilter. The sysctl
// bridge-nf-call-iptables would subject all other bridges to the host's firewall too.
func filterBridge(bridge string, on uint8) error {
	r := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_ACK)
	r.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
	r.AddData(nl.NewRtAttr(unix.IFLA_IFNAME, nl.ZeroTerminated(bridge)))
	info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
	info.AddRtAttr(unix.IFLA_INFO_KIND, []byte("bridge"))
	data := info.AddRtAttr(unix.IFLA_INFO_DATA, nil)
	data.AddRtAttr(unix.IFLA_BR_NF_CALL_IPTABLES, []byte{on})
	data.AddRtAttr(unix.IFLA_BR_NF_CALL_IP6TABLES, []byte{on})
	r.AddData(info)
	if _, err := r.Execute(unix.NETLINK_ROUTE, 0); err != nil {
		return fmt.Errorf("set nf_call_iptables of bridge %s: %w", bridge, err)
	}
	return nil
}
