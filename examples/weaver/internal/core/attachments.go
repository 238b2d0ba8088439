package core

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
)

// Attachments presents the node's workloads in the terms of package api.
type Attachments struct{ s *Services }

// Describe converts a workload.
func (a Attachments) Describe(w node.Workload) api.Attachment {
	att := api.Attachment{
		ID: w.ID, NetNS: w.NetNS, Interface: w.Interface, Port: w.Port, Addresses: w.Addresses, Names: w.Names,
		Gateway: w.Gateway, Gateway6: w.Gateway6, MTU: w.MTU, Hairpin: w.Hairpin, Router: w.Router, AllowAddresses: w.AllowAddresses,
		Network: w.Network, NetworkID: w.NetworkID, Service: w.Service, Health: api.Health(w.Health), Routes: string(w.Routes),
	}
	if name, ok := w.Labels[nodeext.LabelPodName]; ok {
		att.Pod = &api.Pod{Namespace: w.Labels[nodeext.LabelPodNamespace], Name: name, UID: w.Labels[nodeext.LabelPodUID]}
	}
	att.TAP, att.DHCP, att.Owner, att.Queues = w.TAP, w.DHCP, w.Owner, w.Queues
	att.Keep, att.Movable, att.Incoming = w.Keep, w.Movable, w.Incoming
	att.Parked = w.Keep && w.Unplugged
	if att.Pod != nil || w.Adopted || w.TAP || w.Keep {
		att.MAC = w.MAC.String()
	}
	att.AllowFrom, att.AllowTo = listText(w.AllowFrom), listText(w.AllowTo)
	container, sharers := a.s.Ext.Containers.Users(w.ID)
	att.Container = container
	for _, s := range sharers {
		att.Sharers = append(att.Sharers, api.Sharer{Container: s.Container, Service: s.Service, Health: api.Health(s.Health)})
	}
	return att
}

// PodLabels returns the labels that make a workload a pod, or nil if pod is nil.
func PodLabels(pod *api.Pod) map[string]string {
	if pod == nil {
		return nil
	}
	return map[string]string{nodeext.LabelPodNamespace: pod.Namespace, nodeext.LabelPodName: pod.Name, nodeext.LabelPodUID: pod.UID}
}

// HostAddresses returns the host's configured addresses in the default network.
func (s *Services) HostAddresses() []netip.Prefix {
	if own := s.Node.HostInterfaces(); len(own) > 0 && own[0].Network == "" {
		return own[0].Addresses
	}
	return nil
}

// memberships returns the host's own interfaces in named networks, which package api counts as attachments.
func (s *Services) memberships() []node.Workload {
	return slices.DeleteFunc(s.Node.HostInterfaces(), func(w node.Workload) bool { return w.Network == "" })
}

// List returns all attachments in the order of their IDs.
func (a Attachments) List() (list []api.Attachment) {
	for _, w := range append(a.s.Node.Workloads(), a.s.memberships()...) {
		list = append(list, a.Describe(w))
	}
	slices.SortFunc(list, func(x, y api.Attachment) int { return strings.Compare(x.ID, y.ID) })
	return list
}

func (a Attachments) workload(id string) (node.Workload, bool) {
	if !strings.HasPrefix(id, overlayip.HostNetworkPrefix) {
		return a.s.Node.Workload(id)
	}
	for _, w := range a.s.memberships() {
		if w.ID == id {
			return w, true
		}
	}
	return node.Workload{}, false
}

// Get returns the attachment with an ID.
func (a Attachments) Get(id string) (api.Attachment, bool) {
	w, known := a.workload(id)
	return a.Describe(w), known
}

// Attach attaches a container. If the request came with an open namespace, ctx carries that file.
func (a Attachments) Attach(ctx context.Context, r api.AttachRequest) (api.Attachment, error) {
	if r.Wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Wait)
		defer cancel()
	}
	mac, err := net.ParseMAC(input.Trim(r.MAC))
	if err != nil && r.MAC != "" {
		return api.Attachment{}, err
	}
	w, err := a.attachWithLists(ctx, r.AllowFrom, r.AllowTo, node.Request{
		ID: r.ID, NetNS: r.NetNS, NetNSFile: httpapi.SentFile(ctx), Interface: r.Interface, MAC: mac, FallbackRoute: r.FallbackRoute,
		TAP: r.TAP, Device: r.Device, Owner: r.Owner, NoOwner: r.NoOwner, Queues: r.Queues,
		DHCP: r.DHCP, DefaultDHCP: r.DefaultDHCP, NoDHCP: r.NoDHCP,
		Keep: r.Keep, Movable: r.Movable, Resume: r.Resume, Incoming: r.Incoming, Force: r.Force,
		Network: r.Network, Subnet: r.Subnet, Addresses: r.Addresses, AllowNetworkAddress: r.AllowNetworkAddress, NoAddress: r.NoAddress,
		Names: r.Names, Service: r.Service, Routes: node.RouteMode(strings.ToLower(input.Trim(r.Routes))), Labels: PodLabels(r.Pod),
		DefaultRoute: r.DefaultRoute, NoResolver: !r.Resolver, NoMulticastRoute: r.NoMulticastRoute, Hairpin: r.Hairpin,
		AllowAddresses: r.AllowAddresses, Router: r.Router, NoRouter: r.NoRouter, StoredLists: r.StoredLists,
		IngressQdisc: strings.HasPrefix(r.ID, overlayip.CNIPrefix), // a plugin cannot see whether "bandwidth" follows it
	})
	att := a.Describe(w)
	att.MAC, att.Warnings = w.MAC.String(), slices.Concat(listWarnings(w), a.serviceWarnings(w))
	if r.Resolver && w.Resolver.IsValid() {
		att.Resolver, att.Domain = w.Resolver, w.Domain
	}
	return att, Reword(err)
}

// serviceWarnings returns a warning for each subnet in which a workload's service has no virtual address.
func (a Attachments) serviceWarnings(w node.Workload) (warnings []string) {
	if w.Service == "" {
		return nil
	}

	for _, addr := range w.Addresses {
		if !overlayip.HasVirtualAddresses(addr, a.s.Config.Range) {
			warnings = append(warnings, fmt.Sprintf("service %s resolves to its backends and has no virtual address, "+
				"because %s is not inside --ipalloc-range", w.Service, addr.Masked()))
		}
	}
	return warnings
}

// errNoneLeft means that a request removes all addresses of an attachment, and therefore its interface.
var errNoneLeft = errors.New("no address is left")

// Detach removes an attachment, or some of its addresses.
func (a Attachments) Detach(ctx context.Context, r api.DetachRequest) (err error) {
	n, id := a.s.Node, input.Trim(r.ID)
	if id == "" {
		if id, err = n.Find(input.Trim(r.NetNS)); err != nil {
			return Reword(err)
		}
	}
	if len(r.Addresses) > 0 {
		err := n.Update(ctx, id, func(w *node.Workload) error {
			w.Addresses = slices.DeleteFunc(w.Addresses, func(addr netip.Prefix) bool { return overlayip.Has(r.Addresses, addr.Addr()) })
			if len(w.Addresses) == 0 {
				return errNoneLeft
			}
			return nil
		})
		if err != errNoneLeft && !errors.Is(err, node.ErrNotAttached) { // an ID without an attachment may still own addresses
			return Reword(err)
		}
	}
	if r.Keep {
		err := n.Update(ctx, id, func(w *node.Workload) error {
			w.Keep = true
			return nil
		})
		if err != nil && !errors.Is(err, node.ErrNotAttached) { // a guest that has left may still have its device
			return Reword(err)
		}
	}
	if r.Reserve || r.Keep {
		return Reword(n.Unplug(ctx, id))
	}
	return Reword(n.Detach(ctx, id))
}
