package attach

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Switches send the frames for a MAC address to the port that has used it last, so a workload with the
// address of another workload would receive that workload's traffic.

// macMethod is specified in docs/protocol/node.md.
const macMethod = "mac-user"

// checkUniqueMAC refuses a MAC address that another workload has, as happens with a copied configuration.
// It does not know the workloads of other hosts, unless they are movable.
func (m *Manager) checkUniqueMAC(id, mac string) error {
	for _, user := range m.recordedMACUsers(mac) {
		if user != id {
			return duplicateMACError(user, mac, id)
		}
	}
	return nil
}

// recordedMACUsers returns the IDs of this host's workloads and of the movable workloads that have a MAC address.
func (m *Manager) recordedMACUsers(mac string) (users []string) {
	for _, att := range lookup(m.Table, m.byMAC, mac) {
		// The record of a container outlasts its interface for a moment.
		hasDevice := att.Phase.HasDevice() && (att.TAP || m.machine.Present(att))
		if att.Keep || hasDevice {
			users = append(users, att.ID)
		}
	}

	for _, r := range m.Directory.Workloads(func(r movable.Record) bool { return r.MAC == mac }) {
		users = append(users, r.ID)
	}
	return users
}

func duplicateMACError(user, mac, id string) error {
	return fmt.Errorf("%s has the MAC address %s already; configure another address for %s", user, mac, id)
}

// choosesMAC reports whether a request creates an interface with a MAC address that a CNI runtime has
// passed on. Such an address comes from the owner of a pod, whom the other workloads need not trust.
//
// Other requests come from the host's administrator, whose guest has its address on two hosts while it
// migrates. In a named network, the address cannot be chosen.
func choosesMAC(a workload.Attach) bool {
	return strings.HasPrefix(a.ID, overlayip.CNIPrefix) && a.MAC != "" && !a.Found && a.NetworkID == ""
}

// reserveMAC returns an error if a host or another workload of the cluster has a MAC address. Otherwise it
// refuses the address to other requests until release is called.
func (m *Manager) reserveMAC(ctx context.Context, id, text string) (release func(), err error) {
	mac, err := overlay.ParseMAC(text)
	if err != nil {
		return nil, err
	}

	// The reservation precedes the questions, so that at most one of two simultaneous requests succeeds.
	if other, reserved := m.reservedMACs.LoadOrStore(mac, id); reserved {
		return nil, duplicateMACError(other.(string), text, id)
	}
	release = func() { m.reservedMACs.Delete(mac) }

	if err := m.checkUnusedMAC(ctx, id, mac); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

func (m *Manager) checkUnusedMAC(ctx context.Context, id string, mac overlay.MAC) error {
	if err := m.checkUniqueMAC(id, mac.String()); err != nil {
		return err
	}
	if user := cmp.Or(m.hostWithMAC(mac), m.unrecordedMACUser(mac)); user != "" {
		return duplicateMACError(user, mac.String(), id)
	}

	// The FDB alone is no evidence. It forgets a silent workload, and remembers a workload that has ended.
	users := m.askForMAC(ctx, mac)
	if err := ctx.Err(); err != nil {
		return err
	}
	for name, user := range users {
		if user != "" {
			return duplicateMACError(user+" on "+m.hostName(name), mac.String(), id)
		}
	}

	// A host may run Weave Net, or its kernel may forward while its daemon is down.
	at, seen := m.cfg.Station(mac)
	if _, answered := users[at]; seen && !answered && at != m.cfg.Bus.Self().Name {
		return fmt.Errorf("the MAC address %s was last seen on %s, which has not confirmed that it is free; try again later, or configure another address for %s",
			mac, m.hostName(at), id)
	}
	return nil
}

// hostWithMAC describes the host whose bridge has a MAC address, or returns "". That address is the host's
// peer name. The ring also lists the hosts that are switched off.
func (m *Manager) hostWithMAC(mac overlay.MAC) string {
	name, err := peer.FromBytes(mac[:])
	if err != nil {
		return ""
	}

	_, known := m.cfg.Bus.Member(name)
	if allocator := m.cfg.Pools.V4; allocator != nil && !known {
		_, known, _ = allocator.Find(name.String()) // only a nickname can be ambiguous
	}
	if !known {
		return ""
	}
	return "the host " + m.hostName(name)
}

// unrecordedMACUser returns the ID of a container on this host that has sent frames with a MAC address
// which is not in its record, or "". Docker and chained plugins set the address after the attachment.
func (m *Manager) unrecordedMACUser(mac overlay.MAC) string {
	at, seen := m.cfg.Station(mac)
	if !seen || at != m.cfg.Bus.Self().Name || m.cfg.Host.Public() == nil {
		return ""
	}

	for _, att := range m.List() {
		current, _ := device.PeerMAC(att.Port) // the container may have exited
		if slices.Equal(current, net.HardwareAddr(mac[:])) {
			return att.ID
		}
	}
	return ""
}

// askForMAC asks all other hosts which of their workloads has a MAC address. The result has an entry for
// each host that has answered, which is empty if the address is free there.
func (m *Manager) askForMAC(ctx context.Context, mac overlay.MAC) map[peer.Name]string {
	// Weave Net answers no calls, so asking would only delay the request.
	var weaveNet []peer.Name
	if m.cfg.WeaveNetPeers != nil {
		weaveNet = m.cfg.WeaveNetPeers()
	}
	hosts := slices.DeleteFunc(slices.Clone(m.cfg.Bus.Members()), func(host gossip.Member) bool {
		return host.Name == m.cfg.Bus.Self().Name || slices.Contains(weaveNet, host.Name)
	})

	var mu sync.Mutex
	users := map[peer.Name]string{}

	var calls sync.WaitGroup
	for _, host := range hosts {
		calls.Go(func() {
			var user string
			if err := m.calls.Call(ctx, host.Name, macMethod, mac, &user); err != nil {
				m.cfg.Log.Debug("peer did not check the MAC address", "peer", host.Name, "mac", mac, "err", err)
				return
			}

			mu.Lock()
			defer mu.Unlock()
			users[host.Name] = user
		})
	}
	calls.Wait()
	return users
}

// handleMACQuestion returns the ID of a workload that has a MAC address or is about to get it, or "".
func (m *Manager) handleMACQuestion(_ context.Context, _ peer.Name, mac overlay.MAC) (string, error) {
	// A request writes its record before it ends its reservation, so this order cannot miss both.
	if id, reserved := m.reservedMACs.Load(mac); reserved {
		return id.(string), nil
	}
	if users := m.recordedMACUsers(mac.String()); len(users) > 0 {
		return users[0], nil
	}
	return m.unrecordedMACUser(mac), nil
}

// hostName returns the nickname of a host, or else its peer name.
func (m *Manager) hostName(name peer.Name) string {
	member, _ := m.cfg.Bus.Member(name)
	return cmp.Or(member.Nickname, name.String())
}
