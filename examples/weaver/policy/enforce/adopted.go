package enforce

import (
	"maps"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/policy"
)

func byAddress(list []policy.Endpoint) map[netip.Addr]policy.Endpoint {
	index := map[netip.Addr]policy.Endpoint{}
	for _, endpoint := range list {
		for _, addr := range endpoint.Addrs {
			index[addr] = endpoint
		}
	}
	return index
}

// identify turns the adopted containers at a pod's addresses into endpoints. It must not be called for the
// saved objects, whose pods may have lost their addresses long ago. The caller holds mu.
func (e *Enforcer) identify(addrs []netip.Addr) {
	state := e.compiler.State()
	for _, addr := range addrs {
		endpoint, waiting := e.adopted[addr]
		if !waiting || state.Local(addr) { // the container may have given the address to a new pod
			continue
		}
		pod, known := state.PodAt(addr)
		if !known {
			continue
		}

		for _, own := range endpoint.Addrs {
			delete(e.adopted, own)
		}
		if _, attached := e.endpoints[endpoint.ID]; attached {
			continue
		}

		endpoint.Pod = pod.NamespacedName
		e.endpoints[endpoint.ID] = endpoint
		e.compiler.Attach(endpoint)
		e.unguarded = true // the next update guards all ports
	}
}

// forgetAdopted removes a container that has not been identified. The caller holds mu.
func (e *Enforcer) forgetAdopted(id string) {
	maps.DeleteFunc(e.adopted, func(_ netip.Addr, endpoint policy.Endpoint) bool { return endpoint.ID == id })
}

// PodOf returns the pod of an endpoint. For a container of [Config.Adopted], it reports false until the pod is known.
func (e *Enforcer) PodOf(id string) (name policy.NamespacedName, known bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	endpoint, known := e.endpoints[id]
	return endpoint.Pod, known
}
