package device

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// routeNexthopID is the route attribute RTA_NH_ID, which package unix lacks.
const routeNexthopID = 30

// nexthops holds the kernel's nexthop objects by ID, each as a struct nhmsg with its attributes. If the
// sysctl nexthop_compat_mode is 0, a route that uses such an object has neither a device nor a gateway.
type nexthops map[int][]byte

func dumpNexthops() (nexthops, error) {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	messages, err := nlmsg.Dump(c, unix.RTM_GETNEXTHOP, make([]byte, unix.SizeofNhmsg))
	if errors.Is(err, unix.EOPNOTSUPP) { // before Linux 5.3
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	objects := nexthops{}
	for _, m := range messages {
		id := nlmsg.After(unix.SizeofNhmsg, m.Data).Get(unix.NHA_ID).Int()
		objects[id] = m.Data
	}
	return objects, nil
}

// resolve returns the next hops of an object, which may be a group. Groups cannot be nested.
func (n nexthops) resolve(id int) (hops []routeHop) {
	group := nlmsg.After(unix.SizeofNhmsg, n[id]).Get(unix.NHA_GROUP)
	if group == nil {
		return []routeHop{parseNexthop(n[id])}
	}

	for member := range slices.Chunk(group, unix.SizeofNexthopGrp) { // each starts with its ID
		hops = append(hops, parseNexthop(n[member.Int()]))
	}
	return hops
}

// parseNexthop decodes an object that is not a group.
func parseNexthop(data []byte) routeHop {
	const flagsAt = 4 // in struct nhmsg

	attrs := nlmsg.After(unix.SizeofNhmsg, data)
	gateway, _ := netip.AddrFromSlice(attrs.Get(unix.NHA_GATEWAY))
	return routeHop{
		device:  attrs.Get(unix.NHA_OIF).Int(),
		gateway: gateway,
		onLink:  nlmsg.After(flagsAt, data).Int()&unix.RTNH_F_ONLINK != 0,
	}
}
