package core

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/node/overlayip"
)

const keyAnonymous = "anonymous"

// OwnerRegistry remembers which addresses belong to external owners. The allocator stores such an
// address under its own text, exactly like the address of a Docker endpoint, so the ID alone does
// not reveal the kind. An OwnerRegistry is safe for concurrent use.
type OwnerRegistry struct {
	records Records
	foreign []netip.Prefix

	mu   sync.Mutex
	list []netip.Addr // allocated by clients with the ID ipam.Anonymous
}

// newOwnerRegistry loads the records of previous runs. Foreign lists the addresses of containers that
// other programs have connected to the bridge.
func newOwnerRegistry(records Records, foreign []netip.Prefix) *OwnerRegistry {
	r := &OwnerRegistry{records: records, foreign: foreign}
	_, _ = records.Load(keyAnonymous, &r.list) // an invalid record counts as missing
	return r
}

// Lookup classifies an ID of the allocator.
func (r *OwnerRegistry) Lookup(id string) overlayip.Owner {
	o := overlayip.ParseOwner(id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if o.Kind == overlayip.DockerEndpoint && (overlayip.Has(r.foreign, o.Addr) || slices.Contains(r.list, o.Addr)) {
		o.Kind = overlayip.External
	}
	return o
}

// SetExternal records whether an address was allocated by an external client. The record stays
// until Docker gets the address.
func (r *OwnerRegistry) SetExternal(addr netip.Addr, on bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Contains(r.list, addr) == on {
		return nil
	}
	list := slices.DeleteFunc(slices.Clone(r.list), func(x netip.Addr) bool { return x == addr })
	if on {
		list = append(list, addr)
	}
	if err := r.records.Save(keyAnonymous, list); err != nil {
		return err
	}
	r.list = list
	return nil
}
