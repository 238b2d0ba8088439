package probe

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/balancer"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// A check tests a random sample of the networks and services, so that its cost is bounded and repeated
// checks cover them all.
const (
	maxNetworks = 4
	maxServices = 8 // in each network
)

func sample[T any](list []T, n int) []T {
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), n)]
}

// joinedNetworks returns the named networks that have members on this host. Only these get probes,
// because a probe in another network would make this host take a part of its subnet.
func joinedNetworks(r api.Report) []network.Network {
	if r.Networks == nil {
		return nil
	}

	joined := map[string]bool{}
	for _, att := range r.Attachments {
		joined[att.NetworkID] = true
	}
	return slices.DeleteFunc(slices.Clone(r.Networks.Networks), func(n network.Network) bool { return !joined[n.ID] })
}

// An Exposure is the host's own presence in a network.
type Exposure struct {
	Interface string // empty in the default network
	Addresses []netip.Prefix
}

// Exposures returns the host's interfaces in named networks, by the networks' IDs.
func Exposures(r api.Report) map[string]Exposure {
	found := map[string]Exposure{}
	for _, att := range r.Attachments {
		i := slices.IndexFunc(att.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() })
		if i >= 0 && strings.HasPrefix(att.ID, overlayip.HostNetworkPrefix) {
			_, iface := netmac.HostNames(att.Addresses[i])
			found[att.NetworkID] = Exposure{Interface: iface, Addresses: att.Addresses}
		}
	}
	return found
}

// chooseNetworks returns a sample of the networks. Only a network in which the host is exposed shows
// whether the firewall accepts DNS queries and routed traffic, so the sample starts with such a network.
func chooseNetworks(list []network.Network, exposures map[string]Exposure) []network.Network {
	list = sample(list, len(list))
	if i := slices.IndexFunc(list, func(n network.Network) bool { return exposures[n.ID].Interface != "" }); i >= 0 {
		list[0], list[i] = list[i], list[0]
	}
	return list[:min(len(list), maxNetworks)]
}

// allocateIn returns the addresses for a probe in a named network.
func (s *Service) allocateIn(ctx context.Context, owner string, n network.Network) (addrs []netip.Prefix, err error) {
	pools := s.cfg.Pools()
	for _, subnet := range []netip.Prefix{n.Subnet, n.Subnet6} {
		if !subnet.IsValid() || !pools.Handles(subnet.Addr()) {
			continue
		}
		more, err := pools.Allocate(ctx, owner, subnet)
		if err != nil {
			return nil, fmt.Errorf("no free address for a temporary container: %w", err)
		}
		addrs = append(addrs, more...)
	}
	return addrs, nil
}

// testNetwork runs the tests with a probe of its own in a named network.
func (r run) testNetwork(ctx context.Context, n network.Network, host Exposure, peers []mesh.ConnStatus) {
	r.network, r.host = n, host
	p, e, err := r.openProbe(ctx, r.probeConfig(), n, r.patience)
	if err != nil {
		r.add(Result{Traffic: traffic.Spec{Kind: traffic.Bridged}, Outcome: verdict(ctx, Skipped), Reason: err.Error()})
		return
	}
	defer r.closeProbe(e.ID)
	r.probe, r.own = p, e.Addresses
	r.testAll(ctx, peers)
}

// testServices gives the probe the rules that a container gets, and sends a packet to each virtual address
// in its subnets. The backend responds that the port is closed. A service without backends would do the
// same, so it is not tested.
func (r *run) testServices(ctx context.Context) {
	if prereq.MissingNFTables() != nil { // the containers use the backends' addresses
		return
	}

	services := sample(slices.DeleteFunc(slices.Clone(r.report.Services), func(s network.Service) bool {
		return len(s.Addrs) == 0 || len(s.Backends) == 0 || !slices.ContainsFunc(r.own, func(p netip.Prefix) bool { return p.Masked() == s.Subnet })
	}), maxServices)
	client := balancer.Client{NetNS: r.probe.NetNS(), Services: map[netip.Addr][]netip.Addr{}}
	for _, s := range services {
		client.Services[s.Addrs[0]] = s.Backends
	}
	err := new(balancer.Balancer).Apply([]balancer.Client{client}) // the rules end with the namespace
	var wg sync.WaitGroup
	for _, s := range services {
		wg.Go(func() {
			result := Result{Service: s.Name, Target: s.Addrs[0].String(), Outcome: Lost}
			result.Traffic = traffic.Spec{Kind: traffic.Bridged, Bridge: r.report.Bridge.Name, IPv6: s.Addrs[0].Is6(), Subnet: s.Subnet}
			if err != nil {
				result.Reason = err.Error()
			} else {
				result.Outcome = r.echo(ctx, s.Addrs[0], nil)
				result.Restricted = result.Outcome != Passed && r.anyRestricted(ctx, s.Backends)
			}
			r.add(result)
		})
	}
	wg.Wait()
}
