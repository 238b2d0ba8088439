package confine

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
)

const (
	table = "overweave-confine"
	// group is the device group of the interfaces that a confined container may use. Unlike a name or an index, the
	// group stays the same when Docker moves an interface into the container.
	group = 6783
	// runtimePrefix starts the names that Docker and Podman give to interfaces. Devices with other names stay usable,
	// because the container may have created them itself, as a VPN client does.
	runtimePrefix = "eth"
)

// Namespace blocks Docker's embedded DNS server in the namespace at a path, and all interfaces of the runtime except
// those passed to [Permit]. The block lasts as long as the namespace. Namespace is idempotent.
func Namespace(path string) error {
	ns, err := namespace.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	err = nft.NewTable(nftables.TableFamilyINet, table, ns.Fd()).Replace(func(b *nft.Batch) {
		const in, out = "input", "postrouting"
		// The server listens on a random port, which the container can look up, so all ports are blocked.
		b.BaseChain(in, nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityFilter)
		b.Rule(in, nft.IPv4.Only(), nft.IPv4.Destination.Is(DockerResolver.AsSlice()...), nft.Drop())
		b.BaseChain(out, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, *nftables.ChainPriorityFilter)
		b.Rule(out, nft.Meta(expr.MetaKeyOIFGROUP, 4).Is(binary.NativeEndian.AppendUint32(nil, group)...), nft.Accept())
		b.Rule(out, nft.OutputName.Is([]byte(device.DefaultInterface)...), nft.Accept()) // from `weaver attach`
		b.Rule(out, nft.OutputName.Is([]byte(runtimePrefix)...), nft.Drop())
	})
	if err != nil {
		return fmt.Errorf("block the container's other ways out: %w", err)
	}
	return nil
}

// Permit exempts an interface from [Namespace]. The interface is in the namespace at path, or on the host if path is empty.
func Permit(path, iface string) error {
	set := func() error {
		link, err := netlink.LinkByName(iface)
		if err == nil {
			err = netlink.LinkSetGroup(link, group)
		}
		if err != nil {
			return fmt.Errorf("set the group of interface %s: %w", iface, err)
		}
		return nil
	}
	if path == "" {
		return set()
	}
	return namespace.Do(path, set)
}

// defaultSource returns the source address that a namespace uses for the internet, or zero if it has no route there.
func defaultSource(path string) (source netip.Addr) {
	_ = namespace.Do(path, func() error {
		routes, err := netlink.RouteGet(net.IPv4(203, 0, 113, 1)) // reserved for documentation, so only a default route matches
		if len(routes) > 0 {
			source, _ = netip.AddrFromSlice(routes[0].Src.To4())
		}
		return err
	})
	return source
}
