package attach

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/fastdp/node/internal/store"
)

// findUnrecorded remembers the workloads that the kernel isolates in a named network, although their records name no
// network. That happens if the state file was lost, together with the list of networks.
func (r *reconciler) findUnrecorded(present []store.Attachment) {
	r.unrecorded = map[string]netip.Prefix{}
	for _, att := range present {
		if att.Network != "" || r.m.cfg.Networks == nil {
			continue
		}
		if subnet := r.m.cfg.Host.Network(att.Port); subnet.IsValid() {
			r.unrecorded[att.ID] = subnet
		}
	}
}

// recordMembers adds the network to the records of those workloads once the peers have sent it. Until then, such a
// workload gets the DNS records and the services of the default network.
func (r *reconciler) recordMembers() (err error) {
	for id, subnet := range r.unrecorded {
		att, known := r.m.Get(id)
		if _, arrived := r.m.cfg.Networks.Containing(subnet.Addr()); known && !arrived {
			continue
		}
		failed := r.m.locked(att, func(att store.Attachment) error {
			r.m.Networks.recover(&att)
			defer r.m.Services.Refresh(id)
			return r.m.Put(att)
		})
		if err = errors.Join(err, failed); failed == nil {
			delete(r.unrecorded, id)
		}
	}
	return err
}
