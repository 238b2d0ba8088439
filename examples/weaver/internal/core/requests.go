package core

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
)

// detachRequest handles a request to detach a container.
func (s controlAPI) detachRequest(ctx context.Context, r api.DetachRequest) (struct{}, error) {
	return struct{}{}, s.Attachments.Detach(ctx, r)
}

// attach handles a request to attach a container.
func (s controlAPI) attach(w http.ResponseWriter, r *http.Request) {
	ctx, current := nodeext.TrackWaits(r.Context())
	waitsFor := func(request api.AttachRequest) string { return s.attachWaitsFor(request, current()) }
	Handle(s.Attachments.Attach, waitsFor)(w, r.WithContext(ctx))
}

// attachWaitsFor returns what a request to attach a container waits for. wait is the node's own report.
func (s controlAPI) attachWaitsFor(r api.AttachRequest, wait string) string {
	if wait != "" {
		if hosts := s.unconnectedHosts(); hosts != "" {
			return fmt.Sprintf("%s; not connected to %s", wait, hosts)
		}
		return wait
	}

	if s.IPAM != nil {
		if reason := s.addressWaitsFor(r); reason != "" {
			return reason
		}
	}
	if (r.DefaultRoute || r.FallbackRoute) && s.Node.Ready() != nil {
		return "the host's own overlay address, which is the container's gateway: " + cmp.Or(s.Node.StatusOf(snapshot.Sections{Bridge: true}).AddressTrouble, "the allocation is still pending")
	}
	return busyElsewhere
}

const busyElsewhere = "the kernel, or an earlier request for the same container"

// missingHosts describes the hosts without which the cluster's first addresses cannot be allocated. It
// returns "" if the allocator is past that point, or if all configured peers are connected.
func (s controlAPI) missingHosts(st ipam.Status) string {
	if len(st.Entries) > 0 || len(st.Faults) > 0 {
		return ""
	}
	hosts := s.unconnectedHosts()
	if hosts == "" {
		return ""
	}
	return "other hosts to agree on the first addresses; not connected to " + hosts
}

// unconnectedHosts lists the configured peers that are not connected, with the reasons.
func (s controlAPI) unconnectedHosts() string {
	var hosts []string
	for _, t := range s.Router.LocalStatus().Targets {
		if t.Direct && !t.Self && (t.State == "waiting" || t.State == "attempting") {
			hosts = append(hosts, fmt.Sprintf("%s (%s)", t.Address, cmp.Or(t.Reason, "no response yet")))
		}
	}
	return strings.Join(hosts, ", ")
}

// addressWaitsFor returns why the allocation for a request takes long, "" if the request does not wait for the allocator.
func (s controlAPI) addressWaitsFor(r api.AttachRequest) string {
	st := s.IPAM.Status()
	if _, restarted := s.Attachments.Get(cmp.Or(r.ID, r.NetNS)); restarted && (st.Suspect || st.Fenced) {
		return "other peers to confirm the container's address: " + st.NotGiving
	}
	subnet := r.Subnet
	for _, n := range s.Networks.List() {
		if strings.EqualFold(n.Name, r.Network) || n.ID == r.Network {
			subnet = n.Subnet
		}
	}
	if subnet == (netip.Prefix{}) {
		subnet = s.IPAM.DefaultSubnet()
	}
	allocates := len(r.Addresses) == 0 &&
		slices.ContainsFunc(st.PendingAllocates, func(p string) bool { return strings.HasSuffix(p, " "+subnet.String()) })
	switch hosts := s.missingHosts(st); {
	case !allocates && (len(r.Addresses) == 0 || len(st.PendingClaims) == 0):
		return ""
	case hosts != "":
		return hosts
	case st.NotGiving != "" && st.State != st.NotGiving:
		return fmt.Sprintf("an address: %s; %s", st.NotGiving, st.State)
	case st.NotGiving != "":
		return "an address: " + st.NotGiving
	case allocates:
		if reason := s.IPAM.Shortage(subnet); reason != "" {
			return fmt.Sprintf("an address in subnet %s: %s; use `weaver rmpeer` if that host is gone for good", subnet, reason)
		}
		return fmt.Sprintf("an address: subnet %s is full; `weaver detach` frees the addresses of a container", subnet)
	}
	return "the address: the peer that owns it has not responded yet"
}
