package host

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/gate/routing"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/base/index"
)

// ErrBypassed is why [wiring.ModeDirect] has neither the spoof guard nor isolation.
var ErrBypassed = fmt.Errorf("mode %s bypasses netfilter: %w", wiring.ModeDirect, errors.ErrUnsupported)

// openGate replaces the guards and the isolation of a previous run.
func (h *Host) openGate(records []record, links wiring.Links) (err error) {
	c := h.cfg.Config
	c.MTU = h.bridge.MTU
	c.Exists = links.Port
	c.Recheck = h.recheck
	c.AddressRanges = h.addressRanges()
	if h.bridge.Mode == wiring.ModeDirect {
		c.Bypassed = ErrBypassed
	}
	for _, r := range records {
		c.Ports = append(c.Ports, r.Port)
	}

	h.gate, err = gate.Open(h.reconciler.Loop, c)
	return err
}

// closeIsolation removes the isolation if it has nothing to protect.
func (h *Host) closeIsolation() error {
	if h.networksExist() {
		return nil
	}
	return h.gate.RemoveIsolation()
}

// followCluster passes the results of the Config's callbacks to the gate. The caller must not have locked a port.
func (h *Host) followCluster() {
	h.gate.SetNetworksExist(h.networksExist())
	h.gate.SetAddressRanges(h.addressRanges())
}

// addressRanges returns the valid ranges of the address guard.
func (h *Host) addressRanges() (list []netip.Prefix) {
	if h.cfg.Ranges == nil {
		return nil
	}
	for _, r := range h.cfg.Ranges() {
		if r.IsValid() {
			list = append(list, r.Masked())
		}
	}
	return list
}

// networksExist reports whether the cluster may have named networks. The caller must not have locked a port, because
// the callback may wait for a request.
func (h *Host) networksExist() bool {
	return h.cfg.NetworksExist == nil || h.gate.HasMembers() || h.cfg.NetworksExist()
}

// hostNetworks returns the named networks in which the host has an interface, in a fixed order.
func (h *Host) hostNetworks() (list []firewall.Network) {
	for _, p := range h.gate.HostPorts() {
		iface, _ := p.HostInterface()
		addrs := slices.SortedFunc(slices.Values(p.Addresses), netip.Prefix.Compare)
		list = append(list, firewall.Network{Interface: iface, Addresses: addrs, Exposed: p.Exposed})
	}
	return list
}

// defaultSubnets returns the subnets of the ports in the default network. It returns only the first few, because
// the host's firewall is evaluated for each of them.
func (h *Host) defaultSubnets() []netip.Prefix {
	const maxSubnets = 8
	subnets := map[netip.Prefix]bool{}
	for _, p := range h.gate.Ports() {
		for _, addr := range p.Addresses {
			if !p.Network.IsValid() && !addr.IsSingleIP() {
				subnets[addr.Masked()] = true
			}
		}
	}
	return slices.SortedFunc(maps.Keys(subnets), netip.Prefix.Compare)[:min(len(subnets), maxSubnets)]
}

// wantedFirewall returns the rules that the Host needs now.
func (h *Host) wantedFirewall() firewall.Rules {
	e := h.exposure.current()
	rules := e.Rules
	rules.Exposed = e.subnets()
	rules.Networks = h.hostNetworks()
	rules.Subnets = h.defaultSubnets
	rules.IPv6 = h.cfg.IPv6
	rules.PeerPort = h.cfg.PeerPort
	rules.GuardPeers = h.GuardedPeerPort() != 0
	rules.SharedBridge = !h.bridge.IsOwn()

	if h.cfg.AllowDockerBridge {
		rules.Admitted = h.cfg.DockerBridge
	} else {
		rules.Isolated = h.cfg.DockerBridge
	}
	if h.gate.HasMembers() {
		rules.Docker = h.cfg.DockerBridge
	}
	return rules
}

// applyRouting makes the routing rules of the backstop follow the host's interfaces.
func (h *Host) applyRouting() (repaired bool, err error) {
	h.routingMu.Lock() // otherwise an older state could be applied last
	defer h.routingMu.Unlock()
	var want routing.Interfaces
	if networks := h.hostNetworks(); len(networks) > 0 && !h.cfg.NoBackstop {
		want.Default = h.exposure.current().Addresses
		for _, n := range networks {
			want.Names, want.Named = append(want.Names, n.Interface), append(want.Named, n.Addresses...)
		}
		if h.gateways != nil {
			want.Named = append(want.Named, h.gateways.Named()...)
		}
	}
	return h.routing.Set(want)
}

// Unisolated returns why Config.Networks has no effect, or nil.
func (h *Host) Unisolated() error {
	if !h.cfg.Networks.IsValid() {
		return nil
	}
	return h.gate.Unisolated
}

// Unbacked returns why a protection would not survive a flush of nftables, or nil.
func (h *Host) Unbacked() error {
	if h.gate.Unguarded() != nil { // it names the gaps, and there are no nftables rules to lose
		return h.routing.Gap()
	}
	return cmp.Or(h.gate.Gaps(), h.routing.Gap())
}

// Problems describes the ports that have an address in a named network without being members. The Host
// knows only the networks that have a member here.
func (h *Host) Problems() (list []string) {
	if h.idle.Load() && h.run.Check() != nil {
		list = append(list, errIdle.Error())
	}

	networks := h.gate.Networks()
	if len(networks) == 0 {
		return list
	}

	var subnets index.Prefixes
	for i, subnet := range networks {
		subnets.Add(subnet, i)
	}
	for _, p := range h.gate.Ports() {
		if p.Network.IsValid() {
			continue
		}
		for _, i := range subnets.Containing(p.Addresses...) {
			list = append(list, fmt.Sprintf("port %s has an address in network %s, but is not isolated in that network; set Attachment.Network", p.Name, networks[i]))
		}
	}
	slices.Sort(list)
	return list
}
