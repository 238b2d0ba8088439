package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/container"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/namespace"
)

// shortID is the length of names in the list of containers.
const shortID = 12

// List returns one line for each interface connected to the bridge, with its name, MAC address and
// IP addresses. If refs is empty, it lists the bridge and all containers. Otherwise it lists the
// given containers under the given names. It inspects the network namespaces directly, so it works
// without a daemon.
func (h Host) List(ctx context.Context, refs []string) (string, error) {
	bridge, err := h.bridgeLine()
	if err != nil {
		return "", err
	}
	all, err := device.Containers(h.Bridge) // it looks into all network namespaces
	if err != nil {
		return "", err
	}
	if len(refs) == 0 {
		return bridge + h.listAll(ctx, all), nil
	}
	var b strings.Builder
	for _, ref := range refs {
		if ref == exposeOwner {
			b.WriteString(bridge)
			continue
		}
		c, err := h.findRunning(ctx, ref)
		if errors.Is(err, container.ErrUnknown) || errors.Is(err, ErrNotRunning) || errors.Is(err, namespace.ErrOwn) {
			continue
		}
		if err != nil {
			return "", err
		}
		found, err := within(all, c)
		if err != nil {
			return "", err
		}
		for _, iface := range found {
			b.WriteString(listLine(ref, iface.MAC, h.shown(iface.Addresses, iface.Addresses6)))
		}
	}
	return b.String(), nil
}

// listAll returns a line for each interface, sorted by name.
func (h Host) listAll(ctx context.Context, found []device.Container) string {
	report, _ := h.Client.Report(ctx) // empty without a daemon
	known := map[string]api.Attachment{}
	for _, att := range report.Attachments {
		known[att.Port] = att
	}
	lines := make([]string, len(found))
	for i, c := range found {
		att := known[c.Port]
		c.Addresses = h.shown(c.Addresses, c.Addresses6)
		lines[i] = listLine(cmp.Or(container.ID(c.PID), att.ID, c.Port), c.MAC, c.Addresses)
		if att.Pod != nil && h.Client.Strict { // scripts expect container IDs from the weave command
			lines[i] = escape.Line(att.Pod.String()) + interfaceText(c.MAC, c.Addresses)
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

func (h Host) bridgeLine() (string, error) {
	addrs, err := device.Addresses(h.Bridge)
	addrs6, err6 := device.Addresses6(h.Bridge)
	return listLine(exposeOwner, device.BridgeAddr(h.Bridge).String(), h.shown(addrs, addrs6)), cmp.Or(err, err6)
}

// shown returns the addresses to list. Scripts expect only IPv4 addresses from the weave command.
func (h Host) shown(v4, v6 []netip.Prefix) []netip.Prefix {
	if h.Client == nil || !h.Client.Strict {
		return v4
	}
	return slices.Concat(v4, v6)
}

// listLine returns a line of the list.
func listLine(name, mac string, addrs []netip.Prefix) string {
	return fmt.Sprintf("%.*s", shortID, escape.Line(name)) + interfaceText(mac, addrs)
}

// interfaceText returns the part of a line that follows the name.
func interfaceText(mac string, addrs []netip.Prefix) string {
	line := " " + mac
	for _, addr := range addrs {
		line += " " + addr.String()
	}
	return line + "\n"
}

// interfacesOf returns the interfaces of a container that are connected to the bridge.
func (h Host) interfacesOf(c container.Container) (list []device.Container, err error) {
	all, err := device.Containers(h.Bridge)
	if err != nil {
		return nil, err
	}
	return within(all, c)
}

// within returns the interfaces that are in the network namespace of a container.
func within(all []device.Container, c container.Container) (list []device.Container, err error) {
	own, err := os.Stat(c.NetNS)
	if err != nil {
		return nil, err
	}
	for _, iface := range all {
		if other, err := os.Stat(iface.NetNS); err == nil && os.SameFile(own, other) {
			list = append(list, iface)
		}
	}
	return list, nil
}
