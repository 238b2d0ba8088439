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

// guests returns the interfaces of the virtual machines on the bridge and of the parked workloads, or of the one
// that ref names. Only the daemon knows their IDs and addresses. The weave command lists no guests, because
// scripts pass its IDs to Docker.
func (h Host) guests(ctx context.Context, ref string) (list []Interface, err error) {
	if h.Client == nil || !h.Client.Strict {
		return nil, nil
	}
	links, err := device.Links()
	if err != nil {
		return nil, err
	}
	links = slices.DeleteFunc(links, func(l device.Link) bool {
		owner, _ := l.Made()
		return l.Guest() == nil || owner != h.Bridge
	})
	report, _ := h.Client.Report(ctx) // empty without a daemon
	if ref != "" {
		report.Attachments = match.Attachments(report, ref)
	}
	known := map[string]api.Attachment{}
	for _, att := range report.Attachments {
		known[att.Port] = att
		if att.Parked {
			list = append(list, describeGuest(cmp.Or(ref, att.ID), att.MAC, att))
		}
	}
	for _, l := range links {
		if att, found := known[l.Name]; found || ref == "" {
			list = append(list, describeGuest(cmp.Or(ref, att.ID, l.Name), l.Guest().String(), att))
		}
	}
	slices.SortFunc(list, func(a, b Interface) int { return strings.Compare(a.Container, b.Container) })
	return list, nil
}

func describeGuest(name, mac string, att api.Attachment) Interface {
	return Interface{
		Container: name, MAC: mac, Addresses: att.Addresses, AllowFrom: att.AllowFrom, AllowTo: att.AllowTo,
		Incoming: att.Incoming, Parked: att.Parked,
		Attachment: att.ID,
	}
}
