package kube

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/format/textfile"
)

// The node annotations in which the add-on publishes the node's addresses on the overlay network.
const (
	OverlayAddressAnnotation  = "overweave/overlay-address"
	OverlayAddress6Annotation = "overweave/overlay-address6" // only in a dual-stack cluster
)

// Cluster adds Services and nodes to the state of a cluster. They determine how
// addresses are translated before policies apply.
type Cluster struct {
	State    *policy.State
	Problems Problems
	Services []core.Service
	Nodes    []core.Node
}

// ReadCluster is like [Read], but also keeps the Services and nodes.
func ReadCluster(r io.Reader) (*Cluster, error) {
	text, err := textfile.ReadAll(r, maxJSON)
	if err != nil {
		return nil, err
	}
	c := &Cluster{}
	c.State, c.Problems, err = parseWith(text, c.add)
	return c, err
}

func (c *Cluster) add(kind string, raw []byte) (err error) {
	if (kind == "Service" || kind == "Node") && countValues(raw) > maxObjectValues {
		return fmt.Errorf("%s is too large: the limit is %d values", kind, maxObjectValues)
	}
	switch kind {
	case "Service":
		c.Services = append(c.Services, core.Service{})
		err = json.Unmarshal(raw, &c.Services[len(c.Services)-1])
	case "Node":
		c.Nodes = append(c.Nodes, core.Node{})
		err = json.Unmarshal(raw, &c.Nodes[len(c.Nodes)-1])
	}
	return err
}

// ServiceAt returns the Service with a cluster IP, or nil.
func (c *Cluster) ServiceAt(addr netip.Addr) *core.Service {
	for i := range c.Services {
		if spec := &c.Services[i].Spec; spec.ClusterIP == addr.String() || slices.Contains(spec.ClusterIPs, addr.String()) {
			return &c.Services[i]
		}
	}
	return nil
}

// Backends returns one connection for each pod that the Service selects, whether the pod is ready
// or not.
func (c *Cluster) Backends(s *core.Service, to policy.Connection) (list []policy.Connection, err error) {
	name := policy.NamespacedName{Namespace: s.Namespace, Name: s.Name}
	i := slices.IndexFunc(s.Spec.Ports, func(p core.ServicePort) bool {
		protocol, _ := protocolOf(&p.Protocol)
		return protocol == to.Protocol && p.Port == int32(to.Port)
	})
	if i < 0 {
		return nil, fmt.Errorf("service %s has no %s port %d", name, to.Protocol, to.Port)
	}
	target, selector := s.Spec.Ports[i].TargetPort, labels.SelectorFromValidatedSet(s.Spec.Selector)
	for _, pod := range c.State.Objects().Pods {
		if pod.Namespace != s.Namespace || len(s.Spec.Selector) == 0 || !selector.Matches(labels.Set(pod.Labels)) {
			continue
		}
		backend := to
		if target.Type == intstr.String {
			j := slices.IndexFunc(pod.Ports, func(p policy.NamedPort) bool { return p.Name == target.StrVal && p.Protocol == to.Protocol })
			if j < 0 {
				continue
			}
			backend.Port = pod.Ports[j].Port
		} else if target.IntVal != 0 {
			backend.Port = uint16(target.IntVal)
		}
		if j := slices.IndexFunc(pod.Addrs, func(a netip.Addr) bool { return a.Is4() == to.Destination.Is4() }); j >= 0 {
			backend.Destination = pod.Addrs[j]
			list = append(list, backend)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("service %s selects no pod on the pod network; use the address of one of its endpoints", name)
	}
	slices.SortFunc(list, func(a, b policy.Connection) int { return a.Destination.Compare(b.Destination) })
	return list, nil
}

// Explain describes the decision for a connection as the nodes see it, that is, after a Service
// address has been translated to each backend and a node's address to its overlay address.
func (c *Cluster) Explain(conn policy.Connection) (string, error) {
	s := c.ServiceAt(conn.Destination)
	if s == nil {
		text := c.explain(conn)
		if _, isPod := c.State.PodAt(conn.Destination); !isPod && len(c.Services) == 0 {
			text += fmt.Sprintf("note: the input has no Services; if %s is a Service address, policies apply to its backends instead\n", conn.Destination)
		}
		return text, nil
	}
	backends, err := c.Backends(s, conn)
	text := fmt.Sprintf("%s is the Service %s/%s, so policies apply to its backends\n", conn.Destination, s.Namespace, s.Name)
	for _, backend := range backends {
		text += c.explain(backend)
	}
	return text, err
}

func (c *Cluster) explain(conn policy.Connection) string {
	var b strings.Builder
	source, sourceOverlay := c.nodeAt(conn.Source)
	to, isPod := c.State.PodAt(conn.Destination)
	switch {
	case slices.ContainsFunc(to.Node, func(a netip.Addr) bool { return slices.Contains(source, a) }):
		return fmt.Sprintf("%s\n%s\n", conn, policy.Decision{Node: true})
	case !isPod || source == nil || conn.Source == sourceOverlay:
	case sourceOverlay.IsValid() && sourceOverlay.Is4() == conn.Destination.Is4():
		fmt.Fprintf(&b, "%s is a node, which reaches pods on other nodes from its overlay address %s\n", conn.Source, sourceOverlay)
		conn.Source = sourceOverlay
	default:
		return fmt.Sprintf("%s\nunknown: a node reaches pods on other nodes from its overlay address; add the nodes to the input, or use that address\n", conn)
	}
	fmt.Fprintf(&b, "%s\n%s\n", conn, policy.Decide(c.State, conn))
	return b.String()
}

// nodeAt returns all addresses of the node that has addr, and its overlay address if that is known.
func (c *Cluster) nodeAt(addr netip.Addr) (all []netip.Addr, overlay netip.Addr) {
	for i := range c.Nodes {
		if all = Node(&c.Nodes[i]).Addrs; slices.Contains(all, addr) {
			overlay, _ = netip.ParseAddr(c.Nodes[i].Annotations[OverlayAddressAnnotation])
			return all, overlay
		}
	}
	for _, pod := range c.State.Objects().Pods {
		if slices.Contains(pod.Node, addr) {
			return pod.Node, overlay
		}
	}
	return nil, overlay
}
