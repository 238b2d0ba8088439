package addon

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

// CheckRange returns an error if the pod address range overlaps the addresses of Services. Clusters
// before Kubernetes 1.33 do not publish their Service range, and Weave Net's role may not read it.
// In those cases only the address of the API server's own Service is checked.
//
// If other nodes have already formed the network, CheckRange only logs the overlap. The range can
// no longer be changed then, and an error would keep every new node out of the cluster.
func (a *Addon) CheckRange(ctx context.Context, pods netip.Prefix) error {
	if !pods.IsValid() {
		return nil
	}
	err := a.serviceOverlap(ctx, pods)
	if err != nil && a.hasMembers(ctx) {
		a.Log.Warn("some Services may be unreachable", "err", err)
		return nil
	}
	return err
}

// hasMembers reports whether any node is known to have registered.
func (a *Addon) hasMembers(ctx context.Context) bool {
	r, _ := a.peekRegister(ctx) // without an answer, no member is known
	return len(r.members) > 0
}

func (a *Addon) serviceOverlap(ctx context.Context, pods netip.Prefix) error {
	const remedy = "set IPALLOC_RANGE to another range"
	var list networking.ServiceCIDRList
	_ = a.api.networking.Get().Resource("servicecidrs").Do(ctx).Into(&list) // see CheckRange
	for _, item := range list.Items {
		for _, text := range item.Spec.CIDRs {
			if services, err := netip.ParsePrefix(text); err == nil && services.Overlaps(pods) {
				return fmt.Errorf("pod range %s overlaps the Service range %s; %s", pods, services, remedy)
			}
		}
	}
	if server, err := netip.ParseAddrPort(a.api.core.Get().URL().Host); err == nil && pods.Contains(server.Addr()) {
		return fmt.Errorf("pod range %s contains %s, the Service address of the API server; %s", pods, server.Addr(), remedy)
	}
	return nil
}

// Backends returns the name of the Service with the cluster IP c.Destination, and the connections
// that c can be translated to. The name is empty if no Service has that address.
func (a *Addon) Backends(ctx context.Context, c policy.Connection) (service string, backends []policy.Connection, err error) {
	var services core.ServiceList
	if err := a.api.core.Get().Resource("services").Do(ctx).Into(&services); err != nil {
		return "", nil, fmt.Errorf("list Services: %w", err)
	}
	cluster := kube.Cluster{Services: services.Items}
	s := cluster.ServiceAt(c.Destination)
	if s == nil {
		return "", nil, nil
	}
	var pods core.PodList
	err = a.api.core.Get().Namespace(s.Namespace).Resource("pods").Param("labelSelector", labels.Set(s.Spec.Selector).String()).Do(ctx).Into(&pods)
	if err != nil {
		return "", nil, fmt.Errorf("list pods: %w", err)
	}
	cluster.State = policy.NewState()
	for i := range pods.Items {
		cluster.State.SetPod(kube.Pod(&pods.Items[i]))
	}
	backends, err = cluster.Backends(s, c)
	return s.Namespace + "/" + s.Name, backends, err
}

// ServiceNames returns "namespace/name" for each address and port of each Service. The key of a node
// port has the zero address.
func (a *Addon) ServiceNames(ctx context.Context) (map[netip.AddrPort]string, error) {
	var services core.ServiceList
	// With this resource version, the API server responds from its cache.
	if err := a.api.core.Get().Resource("services").Param("resourceVersion", "0").Do(ctx).Into(&services); err != nil {
		return nil, fmt.Errorf("list Services: %w", err)
	}
	names := map[netip.AddrPort]string{}
	for i := range services.Items {
		s := &services.Items[i]
		name, addrs := s.Namespace+"/"+s.Name, slices.Concat(s.Spec.ClusterIPs, s.Spec.ExternalIPs)
		for _, ingress := range s.Status.LoadBalancer.Ingress {
			addrs = append(addrs, ingress.IP)
		}
		for _, port := range s.Spec.Ports {
			if port.NodePort != 0 {
				names[netip.AddrPortFrom(netip.Addr{}, uint16(port.NodePort))] = name
			}
			for _, text := range addrs {
				if addr, err := netip.ParseAddr(text); err == nil { // a headless Service has "None"
					names[netip.AddrPortFrom(addr, uint16(port.Port))] = name
				}
			}
		}
	}
	return names, nil
}
