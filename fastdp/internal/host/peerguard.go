package host

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/device"
)

// This file keeps workloads away from the peer ports. The firewall has the rules, and the gate has their backstop.

// GuardedPeerPort returns the peer port while it is guarded, and otherwise 0.
func (h *Host) GuardedPeerPort() uint16 {
	if !h.cfg.GuardPeerPorts || h.lanPort.Load() != nil {
		return 0
	}
	return h.cfg.PeerPort
}

// UnguardedPeers returns why Config.GuardPeerPorts has no effect, or nil.
func (h *Host) UnguardedPeers() error {
	const effect = "workloads can join the cluster as peers"
	if port := h.lanPort.Load(); port != nil {
		return fmt.Errorf("%s: real peers may arrive on bridge %s too, via its port %s; set a password, or use a separate bridge", effect, h.cfg.Bridge, *port)
	}

	lacksBackstop := h.cfg.NoBackstop || h.gate.Gaps() != nil
	if h.firewall.Status().PeersUnguarded && lacksBackstop {
		return fmt.Errorf("%s: the host has neither nftables nor tc filters to guard the peer ports; set a password", effect)
	}
	return nil
}

// findLANPort notes whether another program's bridge is also the host's link to a LAN. The guard would then cut the host
// off from its peers. Veth and TAP devices do not count, because they lead to containers and virtual machines.
func (h *Host) findLANPort() error {
	if !h.cfg.GuardPeerPorts || h.bridge.IsOwn() {
		return nil
	}
	links, err := h.reconciler.Links()
	if err != nil {
		return err
	}

	for _, l := range links.Ports(h.cfg.Bridge) {
		// The name counts and not the kind, because the uplink of a host in a container is a veth device too.
		leadsToWorkload := strings.HasPrefix(l.Name, "veth") || l.Kind == "tuntap" || h.ports.find(l.Name) != nil
		if !leadsToWorkload && !checks.IsUplink(l.Name) {
			h.lanPort.Store(&l.Name)
			return nil
		}
	}
	h.lanPort.Store(nil)
	return nil
}

// followPeerGuard gives the gate the current state of the guard. If that has changed, it updates the filter of the bridge
// at once, because the caller may be about to admit peers or attach a workload.
func (h *Host) followPeerGuard() {
	h.routingMu.Lock() // otherwise an older state could be applied last
	defer h.routingMu.Unlock()

	guard := gate.PeerGuard{Port: h.GuardedPeerPort()}
	if guard.Port != 0 {
		guard.Own = h.exposure.current().Addresses
	}
	if !h.gate.SetPeerGuard(guard) {
		return
	}

	if bridge, err := device.Lookup(h.cfg.Bridge); err == nil {
		_, _ = h.gate.Filter(bridge.Name, bridge.Index) // Run retries, and reports the error
	}
	h.recheck(h.cfg.Bridge)
	for _, p := range h.gate.HostPorts() {
		h.recheck(p.Name)
	}
	h.reconciler.Poke()
}
