package nftchecks

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// Previous returns the names, addresses and networks of the ports in the tables of a previous run.
func Previous(bridge string) map[string]checks.Port {
	ports := readGuarded(nft.NewTable(nftables.TableFamilyBridge, GuardTable(bridge), 0))
	for name, network := range readMembers(nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0)) {
		p := ports[name]
		p.Name, p.Network = name, network
		ports[name] = p
	}
	return ports
}

// Unfiltered returns the ports whose default guards a previous run has left in its table. hostRA says that the table
// has the RA guard for all ports anyway.
func Unfiltered(bridge string, hostRA bool) map[string]bool {
	sets := []string{SetRanged}
	if !hostRA {
		sets = append(sets, setHosts)
	}

	ports := map[string]bool{}
	for _, set := range sets {
		list, _ := nft.NewTable(nftables.TableFamilyBridge, GuardTable(bridge), 0).Elements(set) // there may be no table
		for _, e := range list {
			ports[unix.ByteSliceToString(e.Key)] = true
		}
	}
	return ports
}

// ChecksReceived reports whether the [Isolation] of a previous run checks the frames that leave the bridge.
func ChecksReceived(bridge string) bool {
	chains, _ := nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0).Chains() // there may be no table
	return slices.Contains(chains, receivedChain)
}

// RemoveFor removes the tables of a bridge, if they exist.
func RemoveFor(bridge string) error {
	_, errGuard := nft.NewTable(nftables.TableFamilyBridge, GuardTable(bridge), 0).Remove()
	_, errIsolation := nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0).Remove()
	return errors.Join(errGuard, errIsolation)
}

// readGuarded returns the ports in the kernel's table, which an earlier process may have created. It sets
// their names and addresses.
func readGuarded(table *nft.Table) map[string]checks.Port {
	const macAt, addrAt = unix.IFNAMSIZ, unix.IFNAMSIZ + 8 // a key pads the MAC address to 8 bytes
	ports := map[string]checks.Port{}
	for _, set := range []string{setHosts, setMACs, SetAddresses4, SetAddresses6} {
		list, _ := table.Elements(set) // there may be no table
		for _, e := range list {
			name := unix.ByteSliceToString(e.Key)
			p := ports[name]
			p.Name = name
			if len(e.Key) >= addrAt {
				p.MAC = e.Key[macAt : macAt+6]
				if addr, ok := netip.AddrFromSlice(e.Key[addrAt:]); ok {
					p.Addrs = append(p.Addrs, addr)
				}
			}
			ports[name] = p
		}
	}
	return ports
}

// readMembers returns the networks of the ports in the kernel's table.
func readMembers(table *nft.Table) map[string]netip.Prefix {
	list, _ := table.Elements(mapNetworks) // there may be no table
	members := map[string]netip.Prefix{}
	for _, e := range list {
		_, chain, _ := bytes.Cut(e.Val, []byte(networkChainPrefix)) // the library does not decode verdicts
		if subnet, err := netip.ParsePrefix(strings.Replace(unix.ByteSliceToString(chain), "-", "/", 1)); err == nil {
			members[unix.ByteSliceToString(e.Key)] = subnet
		}
	}
	return members
}
