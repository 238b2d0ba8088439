package shortcut

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/prereq"

	"github.com/overweave/overweave/internal/kernel/tchook"
)

// stack finds out what the host's IP stack, apart from netfilter, would do with tunnel packets. It
// serves one pass over the paths, and reads the state that the paths share at most once.
type stack struct {
	handle *netlink.Handle // nil until the first route lookup

	device       func(index int) *netlink.LinkAttrs // nil if the device is gone
	offloads     func(device string) bool
	filtered     func(index int) bool
	routingRules func() error
	policies     func() ([]netlink.XfrmPolicy, error)
}

// newStack returns a stack that adds the index of each device that it reads to used.
func (e *engine) newStack(used map[int]bool) *stack {
	return &stack{
		device: memoize(func(index int) *netlink.LinkAttrs {
			used[index] = true
			if l, err := netlink.LinkByIndex(index); err == nil {
				return l.Attrs()
			}
			return nil
		}),
		offloads:     memoize(hasOffloads),
		filtered:     memoize(func(index int) bool { return hasFilter(e.rtnl, tchook.Ingress(index)) }),
		routingRules: sync.OnceValue(checkRoutingRules),
		policies:     sync.OnceValues(readPolicies),
	}
}

func (s *stack) close() {
	if s.handle != nil {
		s.handle.Close()
	}
}

func (s *stack) getRoute(from, to netip.Addr, options netlink.RouteGetOptions) (r netlink.Route, err error) {
	if s.handle == nil {
		if s.handle, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
			return r, err
		}
	}
	options.SrcAddr, options.UID = from.AsSlice(), new(uint32) // a VXLAN device routes its packets as root
	list, err := s.handle.RouteGetWithOptions(to.AsSlice(), &options)
	if err == nil && len(list) != 1 {
		err = unix.ENETUNREACH
	}
	switch { // the kernel reports these route types with misleading error numbers
	case errors.Is(err, unix.EACCES):
		err = errors.New("a prohibit route or rule applies")
	case errors.Is(err, unix.EINVAL):
		err = errors.New("a blackhole route or rule may apply")
	}
	if err != nil {
		return r, fmt.Errorf("look up the route to %s: %w", to, err)
	}
	return list[0], nil
}

// checkRouting returns an error unless one route lookup holds for all packets of a path.
func (s *stack) checkRouting(p path, uplink *netlink.LinkAttrs) error {
	r, err := s.getRoute(p.local, p.remote.Addr(), netlink.RouteGetOptions{FIBMatch: true})
	switch {
	case err != nil:
		return err
	case len(r.MultiPath) > 0 || r.LinkIndex != uplink.Index: // a nexthop group may be listed without its members
		return fmt.Errorf("the route to %s may have several next hops", p.remote.Addr())
	case r.Realm != 0: // tc can classify packets by their route's realm
		return fmt.Errorf("the route to %s has a realm", p.remote.Addr())
	case uplink.MasterIndex != 0:
		return fmt.Errorf("%s belongs to a VRF or another master device", uplink.Name)
	}
	return s.routingRules()
}

// checkRoutingRules returns an error if a rule may select tunnel packets by a field that getRoute omits.
// The request is raw because package netlink does not decode the DSCP selector.
func checkRoutingRules() error {
	const attrDSCP = 25 // FRA_DSCP
	request := nl.NewNetlinkRequest(unix.RTM_GETRULE, unix.NLM_F_DUMP)
	request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: unix.AF_INET}})
	list, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWRULE)
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) && !errors.Is(err, unix.EAFNOSUPPORT) { // a kernel without policy routing
		return fmt.Errorf("list routing rules: %w", err)
	}
	for _, m := range list {
		a := nlmsg.After(unix.SizeofRtMsg, m)
		protocol := a.Get(unix.FRA_IP_PROTO).Number()
		if len(a) == 0 || protocol != 0 && protocol != unix.IPPROTO_UDP {
			continue
		}
		ports := a.Get(unix.FRA_SPORT_RANGE) != nil || a.Get(unix.FRA_DPORT_RANGE) != nil
		dscp := a.Get(attrDSCP) != nil || nl.DeserializeRtMsg(m).Tos != 0
		if protocol != 0 || ports || dscp || a.Get(unix.FRA_FLOW) != nil {
			return fmt.Errorf("routing rule %d may apply to tunnel packets", a.Get(unix.FRA_PRIORITY).Int())
		}
	}
	return nil
}

// checkArrival returns an error unless received packets would get from the uplink to a local socket.
func (s *stack) checkArrival(t ruleset.Tunnel) error {
	if s.filtered(t.UplinkIndex) {
		return fmt.Errorf("%s has a tc ingress filter", t.Uplink)
	}
	// A lookup with an input device validates the source address as for a real packet.
	r, err := s.getRoute(t.Source, t.Destination.Addr(), netlink.RouteGetOptions{IifIndex: t.UplinkIndex})
	if err != nil || r.Type != unix.RTN_LOCAL {
		return fmt.Errorf("rp_filter or a routing rule rejects packets from %s on %s", t.Source, t.Uplink)
	}
	return nil
}

// checkIPsec returns an error if a policy may encrypt or block a tunnel's packets. It ignores the ports
// of selectors, because package netlink omits their masks.
func (s *stack) checkIPsec(t ruleset.Tunnel) error {
	direction := netlink.XFRM_DIR_OUT
	if t.Inbound {
		direction = netlink.XFRM_DIR_IN
	}
	policies, err := s.policies()
	for _, p := range policies {
		switch {
		case p.Dir != direction, p.Proto != 0 && p.Proto != unix.IPPROTO_UDP:
		case p.Action == netlink.XFRM_POLICY_ALLOW && len(p.Tmpls) == 0:
		case p.Ifid != 0, p.Mark != nil && p.Mark.Value != 0 && !t.Inbound: // for a route-based VPN
		case p.Src.Contains(t.Source.AsSlice()) && p.Dst.Contains(t.Destination.Addr().AsSlice()):
			return fmt.Errorf("the IPsec policy from %s to %s may apply to tunnel packets", p.Src, p.Dst)
		}
	}
	return err
}

// readPolicies returns the IPsec policies for IPv4. It fails if packets without a policy are blocked.
func readPolicies() ([]netlink.XfrmPolicy, error) {
	if err := prereq.CheckXFRMABI(); err != nil { // other programs may have policies that this program cannot see
		return nil, fmt.Errorf("list IPsec policies: %w", err)
	}

	const getDefault, block = 0x28, 1 // XFRM_MSG_GETDEFAULT, XFRM_USERPOLICY_BLOCK
	const in, out = 0, 2              // offsets in struct xfrm_userpolicy_default
	request := nl.NewNetlinkRequest(getDefault, 0)
	request.AddRawData(make([]byte, 4))
	defaults, err := request.Execute(unix.NETLINK_XFRM, getDefault)
	if errors.Is(err, unix.EPROTONOSUPPORT) { // a kernel without IPsec
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the default IPsec policy: %w", err)
	}
	for _, d := range defaults {
		if len(d) <= out || d[in] == block || d[out] == block {
			return nil, errors.New("the default IPsec policy blocks packets")
		}
	}
	policies, err := netlink.XfrmPolicyList(netlink.FAMILY_V4)
	if err != nil {
		return nil, fmt.Errorf("list IPsec policies: %w", err)
	}
	return policies, nil
}
