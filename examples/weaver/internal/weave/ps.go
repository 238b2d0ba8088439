package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// shortID is the length of names in the list of containers.
const shortID = 12

// Interface is an interface that is connected to the bridge.
type Interface struct {
	// Container is the ID of the container, the name by which the caller asked for it, or "weave:expose" for the host.
	Container string         `json:"container"`
	Pod       *api.Pod       `json:"pod,omitempty"`
	MAC       string         `json:"mac"`
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	// AllowFrom and AllowTo are as in [api.Attachment]. They are known only while the daemon runs.
	AllowFrom string `json:"allowFrom,omitempty"`
	AllowTo   string `json:"allowTo,omitempty"`
	// Incoming and Parked are as in [api.Attachment] too.
	Incoming bool `json:"incoming,omitempty"`
	Parked   bool `json:"parked,omitempty"`
	// Attachment is the ID of the daemon's attachment, or empty if the daemon does not know the interface.
	Attachment string `json:"-"`
}

// List returns one line for each of [Host.Interfaces], with its name, MAC address and IP addresses.
func (h Host) List(ctx context.Context, refs []string) (string, error) {
	list, err := h.Interfaces(ctx, refs)
	var b strings.Builder
	for _, iface := range list {
		b.WriteString(iface.line())
	}
	return b.String(), err
}

// Interfaces returns the interfaces that are connected to the bridge. If refs is empty, it lists the bridge
// and all containers. Otherwise it lists the given containers under the given names. It inspects the
// network namespaces directly, so it works without a daemon.
func (h Host) Interfaces(ctx context.Context, refs []string) (list []Interface, err error) {
	bridge, err := h.bridgeInterface()
	if err != nil {
		return nil, err
	}
	if len(refs) == 0 {
		return h.allInterfaces(ctx, bridge)
	}

	for _, ref := range refs {
		if ref == exposeOwner {
			list = append(list, bridge)
			continue
		}
		found, err := h.interfacesNamed(ctx, ref)
		if err != nil {
			return nil, err
		}
		list = append(list, found...)
	}
	return list, nil
}

// allInterfaces returns the bridge, followed by the interfaces of all containers and guests.
func (h Host) allInterfaces(ctx context.Context, bridge Interface) ([]Interface, error) {
	containers, err := device.Containers(h.Bridge) // it looks into all network namespaces
	if err != nil {
		return nil, err
	}
	report, _ := h.Client.ReportOf(ctx, api.Query{Attachments: true}) // empty without a daemon

	guests, err := h.allGuests(report.Attachments)
	return slices.Concat([]Interface{bridge}, h.describeAll(containers, byPort(report.Attachments)), guests), err
}

// interfacesNamed returns the interfaces of the guest or the running container that ref names, if there is one.
func (h Host) interfacesNamed(ctx context.Context, ref string) (list []Interface, err error) {
	if guests := h.guestsNamed(ctx, ref); len(guests) > 0 {
		return guests, nil
	}

	c, err := h.findRunning(ctx, ref)
	if errors.Is(err, container.ErrUnknown) || errors.Is(err, ErrNotRunning) || errors.Is(err, namespace.ErrOwn) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	found, err := device.ContainersIn(c.NetNS, h.Bridge)
	if err != nil {
		return nil, err
	}

	var known map[string]api.Attachment
	if h.Client != nil && h.Client.Strict { // the output of the weave command does not change
		var q api.Query
		for _, iface := range found {
			q.Containers = append(q.Containers, iface.Port)
		}
		report, _ := h.Client.ReportOf(ctx, q) // empty without a daemon
		known = byPort(report.Attachments)
	}

	for _, iface := range found {
		att := known[iface.Port]
		list = append(list, Interface{
			Container: ref, MAC: iface.MAC, Addresses: h.shown(iface.Addresses, iface.Addresses6), AllowFrom: att.AllowFrom, AllowTo: att.AllowTo,
			Attachment: att.ID,
		})
	}
	return list, nil
}

func byPort(attachments []api.Attachment) map[string]api.Attachment {
	known := map[string]api.Attachment{}
	for _, att := range attachments {
		known[att.Port] = att
	}
	return known
}

// describeAll names the interfaces, and sorts them by name. known has the attachments by port.
func (h Host) describeAll(found []device.Container, known map[string]api.Attachment) []Interface {
	list := make([]Interface, len(found))
	for i, c := range found {
		att := known[c.Port]
		list[i] = Interface{Container: cmp.Or(namespace.ContainerID(c.PID), att.ID, c.Port), MAC: c.MAC, Addresses: h.shown(c.Addresses, c.Addresses6)}
		list[i].Attachment = att.ID
		if h.Client.Strict { // scripts expect container IDs from the weave command
			list[i].Pod, list[i].AllowFrom, list[i].AllowTo = att.Pod, att.AllowFrom, att.AllowTo
		}
	}
	slices.SortFunc(list, func(a, b Interface) int { return strings.Compare(a.line(), b.line()) })
	return list
}

func (h Host) bridgeInterface() (Interface, error) {
	addrs, err := device.Addresses(h.Bridge)
	addrs6, err6 := device.Addresses6(h.Bridge)
	return Interface{Container: exposeOwner, MAC: device.BridgeAddr(h.Bridge).String(), Addresses: h.shown(addrs, addrs6)}, cmp.Or(err, err6)
}

// shown returns the addresses to list. Scripts expect only IPv4 addresses from the weave command.
func (h Host) shown(v4, v6 []netip.Prefix) []netip.Prefix {
	if h.Client == nil || !h.Client.Strict {
		return v4
	}
	return slices.Concat(v4, v6)
}

// line returns a line of the list.
func (i Interface) line() string {
	line := fmt.Sprintf("%.*s", shortID, escape.Line(i.Container))
	if i.Pod != nil {
		line = escape.Line(i.Pod.String())
	}
	line += " " + i.MAC
	for _, addr := range i.Addresses {
		line += " " + addr.String()
	}
	if i.AllowFrom != "" {
		line += " allow-from=" + escape.Line(i.AllowFrom)
	}
	if i.AllowTo != "" {
		line += " allow-to=" + escape.Line(i.AllowTo)
	}
	if i.Incoming {
		line += " incoming"
	}
	if i.Parked {
		line += " parked"
	}
	return line + "\n"
}
