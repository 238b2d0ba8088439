package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam/network"
)

// The host's own membership in a named network has a record like a workload, without a namespace.

// Join makes the host a member of a network until it leaves or the network is removed, and returns the
// host's addresses. It does not change whether the host is exposed there.
func (m *Manager) Join(ctx context.Context, name string) ([]netip.Prefix, error) {
	return m.join(ctx, name, false)
}

// Expose is like Join, and also opens the host's ports to the network. Call it only if a user has asked for that.
func (m *Manager) Expose(ctx context.Context, name string) ([]netip.Prefix, error) {
	return m.join(ctx, name, true)
}

func (m *Manager) join(ctx context.Context, name string, expose bool) (addrs []netip.Prefix, err error) {
	joined, err := m.LookupNetwork(ctx, name)
	if err != nil {
		return nil, err
	}

	err = m.Update(ctx, overlayip.HostNetworkPrefix+joined.ID, func(att workload.Record) (err error) {
		exposed := att.Exposed || expose
		if att.Phase != workload.Running || exposed != att.Exposed {
			att, err = m.attachHost(ctx, att, joined, exposed)
			if err != nil {
				return err
			}
			m.cfg.Log.Info("host joined network", "network", joined.Name, "addresses", att.Addresses, "exposed", exposed)
		}

		addrs = att.Addresses
		return nil
	})
	return addrs, err
}

// attachHost creates or repairs the host's interface in a network.
func (m *Manager) attachHost(ctx context.Context, att workload.Record, joined network.Network, exposed bool) (_ workload.Record, err error) {
	intent := workload.Attach{Found: att.Phase.HasDevice()}
	intent.ID = att.ID
	intent.Network = joined.Name
	intent.NetworkID = joined.ID
	intent.Router = true
	intent.Exposed = exposed
	intent.Device = workload.Device{Port: att.Port, Interface: att.Interface, MTU: m.cfg.MTU}

	// After a long absence, another host may have the addresses.
	if !intent.Found {
		intent.Reusable, err = m.reusable(ctx, att)
		if err != nil {
			return att, err
		}
	}
	return m.Apply(ctx, att, intent)
}

// Hide is like Leave. If an exposed host must stay as a gateway, Hide closes its ports instead of failing.
func (m *Manager) Hide(ctx context.Context, name string) error {
	own, client := m.membership(name)
	if client == "" || !own.Exposed {
		return m.Leave(ctx, name)
	}

	return m.Update(ctx, own.ID, func(att workload.Record) error {
		if !att.Exposed {
			return nil
		}

		joined := network.Network{Name: att.Network, ID: att.NetworkID}
		if _, err := m.attachHost(ctx, att, joined, false); err != nil {
			return err
		}
		m.cfg.Log.Info("host no longer exposed, but still a gateway", "network", att.Network, "attachment", client)
		return nil
	})
}

// Leave takes the host out of a network. It fails while a workload uses the host as its gateway there.
func (m *Manager) Leave(ctx context.Context, name string) error {
	name = strings.ToLower(name)

	own, client := m.membership(name)
	if client != "" {
		return fmt.Errorf("the host's address in network %s is %w as the gateway of %s", name, network.ErrInUse, client)
	}
	if own.ID == "" {
		return fmt.Errorf("the host is %w to network %q", workload.ErrNotAttached, name)
	}
	return m.Update(ctx, own.ID, func(att workload.Record) error { return m.remove(ctx, att) })
}

// membership returns the host's record in the network with a name or an ID, and the ID of a workload that uses
// the host as its gateway there. Both may be zero.
func (m *Manager) membership(name string) (own workload.Record, client string) {
	name = strings.ToLower(name)
	for _, att := range m.List() {
		if name == "" || (att.Network != name && att.NetworkID != name) {
			continue
		}

		if client == "" && att.Gateway.IsValid() && m.machine.Present(att) {
			client = att.ID
		}
		if att.IsHost() && own.ID == "" {
			own = att
		}
	}
	return own, client
}

// VacateHost removes the host's interfaces in all networks, but keeps their records, so that the next run
// restores them. Run must have returned, or it would restore them at once.
func (m *Manager) VacateHost(ctx context.Context) (err error) {
	for _, own := range m.HostInterfaces() {
		vacate := func(att workload.Record) error { return m.do(ctx, att, workload.Vacate{}) }
		err = errors.Join(err, m.Update(ctx, own.ID, vacate))
	}
	return err
}

// HostRouting returns the host's routes outside the overlay.
func (m *Manager) HostRouting() (device.HostRouting, error) {
	overlay := []string{m.cfg.Bridge}
	for _, att := range m.HostInterfaces() {
		if att.Interface != "" {
			overlay = append(overlay, att.Interface)
		}
	}
	return m.machine.ReadHostRouting(overlay...)
}

// repairHost restores the host's interface in a network, for example after a reboot. If the network is cut
// off, it gives the interface up instead.
func (m *Manager) repairHost(ctx context.Context, att workload.Record) (done []string, err error) {
	if m.cfg.Networks == nil || (!m.isCutOff(att) && m.hostIntact(att)) {
		return nil, nil
	}

	err = m.tryUpdate(ctx, att.ID, func(att workload.Record) error {
		reason := m.checkNetwork(att)
		switch {
		case !att.Phase.Exists():
			return nil
		case errors.Is(reason, network.ErrRemoved):
			return m.remove(ctx, att)
		case reason != nil && att.Port != "":
			return m.do(ctx, att, workload.Vacate{})
		case reason != nil || m.hostIntact(att):
			return nil
		}

		ctx, cancel := context.WithTimeout(ctx, claimTimeout) // requests must not wait for the allocator's peers
		defer cancel()

		joined := network.Network{Name: att.Network, ID: att.NetworkID}
		if _, err := m.attachHost(ctx, att, joined, att.Exposed); err != nil {
			return fmt.Errorf("network %s: %w", att.Network, err)
		}
		done = []string{"interface in network " + att.Network}
		return nil
	})
	return done, err
}

// hostIntact reports whether the host's interface in a network is configured as it should be.
func (m *Manager) hostIntact(att workload.Record) bool {
	link, err := m.machine.Lookup(att.Interface)
	if err != nil || !link.Up || link.MTU != m.cfg.MTU {
		return false
	}

	v4, _ := m.machine.Addresses(att.Interface)
	v6, _ := m.machine.Addresses6(att.Interface)
	return len(workload.Without(att.Addresses, slices.Concat(v4, v6))) == 0
}
