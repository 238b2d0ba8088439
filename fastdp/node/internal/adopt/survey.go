// Package adopt finds the workloads of previous runs. [Survey] compares the state file with the devices
// on the bridge, and [Complete] adds the fields that earlier releases lack. Neither writes anything.
package adopt

import (
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/packet/netmac"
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
	Known   []workload.Record // the attachments of previous runs and of adopted containers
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

// Survey loads the stored records, and adds a record for each container on the bridge without a record.
func Survey(cfg SurveyConfig) (inv Inventory, err error) {
	inv.Known, err = cfg.Store.Attachments()
	if err != nil {
		return inv, err
	}
	for i := range inv.Known {
		att := &inv.Known[i]
		att.Existing = att.TAP && att.Port != hostnet.PortName(cfg.Bridge, att.ID)
		cfg.recover6(att)
	}

	if err := inv.findStrays(cfg); err != nil {
		return inv, err
	}

	found, err := inv.findContainers(cfg)
	for _, c := range found {
		inv.adopt(cfg, c)
	}
	return inv, err
}

func (inv *Inventory) adopt(cfg SurveyConfig, c device.Container) {
	runtime := namespace.ContainerID(c.PID)
	att := workload.Record{
		ID:       adoptedID(c, runtime, cfg.Holdings, inv.Known),
		Phase:    workload.Running,
		Identity: workload.Identity{MAC: c.MAC, Addresses: c.Addresses},
		Device:   workload.Device{Port: c.Port, Interface: c.Interface, NetNS: c.NetNS, MTU: c.MTU},
		Adopted:  true,
	}
	cfg.identify(&att, c)

	inv.Known = append(inv.Known, att)
	inv.Adopted = append(inv.Adopted, nodeext.Adopted{ID: att.ID, Port: att.Port, RuntimeID: runtime})
	cfg.Log.Info("container adopted", "attachment", att.ID, "netns", att.NetNS, "addresses", att.Addresses)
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

	for _, c := range found {
		if cfg.IPv6 {
			c.Addresses = append(c.Addresses, c.Addresses6...)
		}
		i, recorded := byPort[c.Port]
		switch {
		case recorded:
			cfg.refresh(&known[i], c)
		case strings.HasPrefix(c.Port, device.HostName("")), strings.HasPrefix(c.Port, pluginPort):
			list = append(list, c)
		default:
			inv.Foreign = append(inv.Foreign, c.Addresses...)
		}
	}
	return list, err
}

// refresh updates a record from the current state of its container.
func (cfg SurveyConfig) refresh(att *workload.Record, c device.Container) {
	cfg.identify(att, c)
	if cfg.Imported { // Weave Net may have changed them
		att.Addresses = c.Addresses
	}
}

// identify records the namespace into which the port of a record leads. The recorded path may be gone or lead
// elsewhere, for example if its process has exited while other processes of the namespace are still running.
func (cfg SurveyConfig) identify(att *workload.Record, c device.Container) {
	actual, err := cfg.Machine.Identify(c.NetNS)
	if err != nil { // the container may have just exited
		return
	}

	att.Namespace = actual.Identity
	if cfg.Machine.Gone(att.Ref()) {
		att.NetNS = actual.Path
	}
}

// recover6 gives a record back the IPv6 addresses that are allocated to it and still on its interface. A release
// without IPv6 drops them when it rewrites the record.
func (cfg SurveyConfig) recover6(att *workload.Record) {
	_, v6 := overlayip.Split(att.Addresses)
	if len(v6) > 0 || len(cfg.Holdings6) == 0 || att.Phase == workload.Pending {
		return
	}

	actual, _ := cfg.Machine.ContainerAddresses6(att.NetNS, att.Port) // the container may have exited
	for _, h := range cfg.Holdings6 {
		ours := h.Owner == att.ID || h.Owner == h.Addr.Addr().String()
		if ours && slices.Contains(actual, h.Addr) {
			att.Addresses = append(att.Addresses, h.Addr)
		}
	}
}

// pluginPort is the prefix of the ports created by Weave Net's network plugin for Docker.
const pluginPort = "vethwl"

// adoptedID returns the ID for an adopted container. The best ID is the owner of its addresses, because they are then
// freed with it. The next choices are its ID in its runtime, the name of its namespace, and the name of its port.
func adoptedID(c device.Container, runtime string, held []ipam.Holding, known []workload.Record) string {
	candidates := []string{runtime}
	for _, h := range held {
		if slices.ContainsFunc(c.Addresses, func(a netip.Prefix) bool { return a.Addr() == h.Addr.Addr() }) {
			candidates = append([]string{h.Owner}, candidates...)
		}
	}
	if c.NetNS != "" && !strings.HasPrefix(c.NetNS, "/proc/") {
		candidates = append(candidates, filepath.Base(c.NetNS))
	}
	for _, id := range append(candidates, c.Port) {
		taken := slices.ContainsFunc(known, func(a workload.Record) bool { return a.ID == id })
		if id != "" && !taken && workload.CheckID(id) == nil {
			return id
		}
	}
	return c.Port
}
