package probe

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/stall"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh"
)

// forwards reports whether the host forwards packets in the IP version of an address.
func forwards(to netip.Addr) bool {
	if to.Is6() {
		return device.Sysctl("ipv6/conf/all/forwarding") != "0"
	}
	return device.Sysctl("ipv4/ip_forward") != "0"
}

// testRoute connects via this host to a neighbour's peer port, which is the only server outside the
// overlay that is known to exist. Without masquerading, the neighbour may have no route back.
func (r *run) testRoute(ctx context.Context, conn mesh.ConnStatus) {
	to := conn.Address
	if !conn.Outbound {
		to = netip.AddrPortFrom(to.Addr(), r.report.Router.Listen.Port())
	}

	// The host always masquerades a named network.
	subnets, masquerades := r.host.Addresses, true
	if r.network.ID == "" {
		subnets, masquerades = r.report.Bridge.Firewall.Exposed, r.report.Bridge.Firewall.Masquerade
	}
	i := slices.IndexFunc(subnets, func(p netip.Prefix) bool {
		return p.Addr().Is6() == to.Addr().Is6() && !p.Contains(to.Addr()) && slices.ContainsFunc(r.own, p.Overlaps)
	})
	if i < 0 || !masquerades || !to.Addr().IsGlobalUnicast() {
		return
	}
	if r.network.ID != "" && !forwards(to.Addr()) { // the status warns if a member has a route via the host
		return
	}
	direct, err := (&net.Dialer{Timeout: r.patience}).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return
	}
	_ = direct.Close()
	ctx, cancel := stall.WithTimeout(ctx, testTime, nil)
	defer cancel()
	result := Result{Target: to.String()}
	result.Traffic = traffic.Spec{Kind: traffic.Routed, Bridge: r.report.Bridge.Name, IPv6: to.Addr().Is6(), Subnet: subnets[i].Masked()}
	if routed, err := r.probe.Dial(ctx, "tcp", to); err == nil {
		_ = routed.Close()
		result.Outcome = Passed
	} else {
		result.Outcome = verdict(ctx, Lost)
	}
	r.add(result)
}
