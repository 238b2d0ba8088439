package attach

import (
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/link/netmac"
	"github.com/overweave/overweave/ipam"
)

// SurveyConfig configures Survey.
type SurveyConfig struct {
	Machine   *machine.Machine
	Bridge    string
	Store     *store.Store
	Holdings  []ipam.Holding // the addresses that the allocator has saved
	Holdings6 []ipam.Holding // likewise for IPv6
	Imported  bool           // another program has managed the bridge since the last run
	IPv6      bool           // the containers' IPv6 addresses are managed too
	Log       *slog.Logger
}

// Inventory describes the containers that a node finds when it starts.
type Inventory struct {
	Known   []store.Attachment // the attachments of previous runs and of adopted containers
	Adopted []nodeext.Adopted
	Foreign []netip.Prefix // addresses of containers that other programs have connected to the bridge
	Strays  Strays
}

// Strays describes the running guests that have no record, because the state file is older than they are.
// They cannot be adopted like containers, because a TAP device reveals no ID.
type Strays struct {
	Ports []string
	Addrs []netip.Addr // as far as the MAC addresses show them, which is in named networks
}

// Survey loads the stored attachments, and adopts any containers on the bridge that have no
// attachment.
func Survey(cfg SurveyConfig) (inv Inventory, err error) {
	if inv.Known, err = cfg.Store.Attachments(); err != nil {
		return inv, err
	}
	for i := range inv.Known {
		if cfg.recover6(&inv.Known[i]) {
			if err := cfg.Store.PutAttachments(inv.Known[i]); err != nil {
				return inv, err
			}
		}
	}
	if err := inv.findStrays(cfg); err != nil {
		return inv, err
	}

	found, err := inv.findContainers(cfg)
	if err != nil || len(found) == 0 {
		return inv, err
	}
	for _, c := range found {
		runtime := namespace.ContainerID(c.PID)
		att := store.Attachment{
			ID: adoptedID(c, runtime, cfg.Holdings, inv.Known), NetNS: c.NetNS, Interface: c.Interface, Port: c.Port,
			MAC: c.MAC, MTU: c.MTU, Addresses: c.Addresses, Adopted: true,
		}
		cfg.identify(&att, c)
		inv.Known, inv.Adopted = append(inv.Known, att), append(inv.Adopted, nodeext.Adopted{ID: att.ID, Port: att.Port, RuntimeID: runtime})
		cfg.Log.Info("container adopted", "attachment", att.ID, "netns", att.NetNS, "addresses", att.Addresses)
	}
	return inv, cfg.Store.PutAttachments(inv.Known[len(inv.Known)-len(found):]...)
}

func (inv *Inventory) findStrays(cfg SurveyConfig) error {
	recorded := map[string]bool{}
	for _, att := range inv.Known {
		recorded[att.Port] = true
	}

	links, err := cfg.Machine.ReadLinks()
	for _, port := range links.Containers(cfg.Bridge) {
		mac := links.ByName[port].Guest()
		if mac == nil || recorded[port] {
			continue
		}

		cfg.Log.Warn("guest has no record; apply an export, or attach it again", "port", port, "mac", mac.String())
		inv.Strays.Ports = append(inv.Strays.Ports, port)
		if addr := netmac.Addr(mac); addr.IsValid() {
			inv.Strays.Addrs = append(inv.Strays.Addrs, addr)
		}
	}

	return err
}

// findContainers returns the containers to adopt: those that Weave Net connected to the bridge, or a node whose
// state file is lost. If another program connected a container, it only records the addresses.
func (inv *Inventory) findContainers(cfg SurveyConfig) (list []device.Container, err error) {
	known := inv.Known
	byPort := make(map[string]int, len(known))
	for i, att := range slices.Backward(known) { // the first record of a port counts
		byPort[att.Port] = i
	}
	// After an ordinary restart all records are still right, and no namespace has to be entered.
	found, err := cfg.Machine.Containers(cfg.Bridge, func(port string) bool {
		i, recorded := byPort[port]
		return recorded && !cfg.Imported && cfg.Machine.PathIntact(known[i])
	})
	var changed []store.Attachment
	for _, c := range found {
		if cfg.IPv6 {
			c.Addresses = append(c.Addresses, c.Addresses6...)
		}
		i, recorded := byPort[c.Port]
		switch {
		case recorded:
			if cfg.refresh(&known[i], c) {
				changed = append(changed, known[i])
			}
		case strings.HasPrefix(c.Port, device.HostName("")), strings.HasPrefix(c.Port, pluginPort):
			list = append(list, c)
		default:
			inv.Foreign = append(inv.Foreign, c.Addresses...)
		}
	}
	if len(changed) > 0 {
		err = errors.Join(err, cfg.Store.PutAttachments(changed...))
	}
	return list, err
}

// refresh updates an attachment from the current state of its container, and reports whether anything changed.
func (cfg SurveyConfig) refresh(att *store.Attachment, c device.Container) (changed bool) {
	changed = cfg.identify(att, c)
	if cfg.Imported && !slices.Equal(att.Addresses, c.Addresses) { // Weave Net has changed them
		att.Addresses, changed = c.Addresses, true
	}
	return changed
}

// identify records the namespace into which the port of an attachment leads, and reports whether anything changed.
// The recorded path may be gone or lead elsewhere, for example if its process has exited while other processes of
// the namespace are still running.
func (cfg SurveyConfig) identify(att *store.Attachment, c device.Container) (changed bool) {
	before := att.Ref()
	if actual, err := cfg.Machine.Identify(c.NetNS); err == nil { // the container may have just exited
		att.Namespace = actual.Identity
		if cfg.Machine.Gone(att.Ref()) {
			att.NetNS = actual.Path
		}
	}
	return att.Ref() != before
}

// recover6 gives an attachment back the IPv6 addresses that are allocated to it and still on its
// interface. A release without IPv6 drops them when it rewrites the record.
func (cfg SurveyConfig) recover6(att *store.Attachment) (changed bool) {
	held := cfg.Holdings6
	if _, v6 := overlayip.Split(att.Addresses); len(v6) > 0 || len(held) == 0 || att.Pending {
		return false
	}
	actual, _ := cfg.Machine.ContainerAddresses6(att.NetNS, att.Port) // the container may have exited
	for _, h := range held {
		if slices.Contains(actual, h.Addr) && (h.Owner == att.ID || h.Owner == h.Addr.Addr().String()) {
			att.Addresses, changed = append(att.Addresses, h.Addr), true
		}
	}
	return changed
}

// pluginPort is the prefix of the ports created by Weave Net's network plugin for Docker.
const pluginPort = "vethwl"

// adoptedID returns the ID for an adopted container. The best ID is the owner of its addresses, because they are then
// freed with it. The next choices are its ID in its runtime, the name of its namespace, and the name of its port.
func adoptedID(c device.Container, runtime string, held []ipam.Holding, known []store.Attachment) string {
	candidates := []string{runtime}
	for _, h := range held {
		if slices.ContainsFunc(c.Addresses, func(a netip.Prefix) bool { return a.Addr() == h.Addr.Addr() }) {
			candidates = append([]string{h.Owner}, candidates...)
		}
	}
	if !strings.HasPrefix(c.NetNS, "/proc/") {
		candidates = append(candidates, filepath.Base(c.NetNS))
	}
	for _, id := range append(candidates, c.Port) {
		taken := slices.ContainsFunc(known, func(a store.Attachment) bool { return a.ID == id })
		if id != "" && !taken && overlayip.CheckID(id) == nil {
			return id
		}
	}
	return c.Port
}
