package weave

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/internal/kernel/device"
)

// listsGuests reports whether to list virtual machines and parked workloads. Only the daemon knows their IDs and
// addresses. The weave command lists no guests, because scripts pass its IDs to Docker.
func (h Host) listsGuests() bool { return h.Client != nil && h.Client.Strict }

// hasGuest reports whether a device connects a virtual machine to the bridge.
func (h Host) hasGuest(l device.Link) bool {
	owner, _ := l.Made()
	return l.Guest() != nil && owner == h.Bridge
}

// allGuests returns the interfaces of the virtual machines on the bridge and of the parked workloads.
func (h Host) allGuests(attachments []api.Attachment) (list []Interface, err error) {
	if !h.listsGuests() {
		return nil, nil
	}
	links, err := device.Links()
	if err != nil {
		return nil, err
	}

	for _, att := range attachments {
		if att.Parked {
			list = append(list, describeGuest(att.ID, att.MAC, att))
		}
	}
	known := byPort(attachments)
	for _, l := range links {
		if att := known[l.Name]; h.hasGuest(l) {
			list = append(list, describeGuest(cmp.Or(att.ID, l.Name), l.Guest().String(), att))
		}
	}

	slices.SortFunc(list, func(a, b Interface) int { return strings.Compare(a.Container, b.Container) })
	return list, nil
}

// guestsNamed is like allGuests for the workloads that ref names.
func (h Host) guestsNamed(ctx context.Context, ref string) (list []Interface) {
	if !h.listsGuests() {
		return nil
	}

	report, _ := h.Client.ReportOf(ctx, match.Query(ref)) // empty without a daemon
	for _, att := range match.Attachments(report, ref) {
		if att.Parked {
			list = append(list, describeGuest(ref, att.MAC, att))
		}
		if l, err := device.Lookup(att.Port); err == nil && h.hasGuest(l) {
			list = append(list, describeGuest(ref, l.Guest().String(), att))
		}
	}
	return list
}

func describeGuest(name, mac string, att api.Attachment) Interface {
	return Interface{
		Container: name, MAC: mac, Addresses: att.Addresses, AllowFrom: att.AllowFrom, AllowTo: att.AllowTo,
		Incoming: att.Incoming, Parked: att.Parked,
		Attachment: att.ID,
	}
}
