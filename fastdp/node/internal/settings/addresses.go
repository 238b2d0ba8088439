package settings

import (
	"bytes"
	"context"
	"encoding/json"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/mesh/gossip"
)

const (
	// addressesSuffix follows the peer name in the key of a host's addresses.
	addressesSuffix = "/addresses"
	maxAddresses    = 64
)

// SetAddresses announces the addresses of this host, so that the peers keep workloads with access rules away from
// them. Only the first 64 addresses are announced.
func (p *Peers) SetAddresses(addrs []netip.Addr) error {
	key := p.bus.Self().Name.String() + addressesSuffix
	value, _ := json.Marshal(addrs[:min(len(addrs), maxAddresses)]) // addresses can always be encoded
	if announced, ok := p.announcements.Get(key); bytes.Equal(announced, value) || !ok && len(addrs) == 0 {
		return nil
	}
	return p.announcements.Set(key, value, gossip.WhileMember())
}

// WatchAddresses calls changed whenever the result of Addresses may have changed, until ctx is canceled.
func (p *Peers) WatchAddresses(ctx context.Context, changed func()) {
	for e := range p.announcements.Watch(ctx) {
		if strings.HasSuffix(e.Key, addressesSuffix) {
			changed()
		}
	}
}

// Addresses returns the addresses that all hosts have announced.
func (p *Peers) Addresses() (all []netip.Addr) {
	for key, value := range p.announcements.All() {
		var addrs []netip.Addr
		if strings.HasSuffix(key, addressesSuffix) && len(value) <= maxAnnouncement && json.Unmarshal(value, &addrs) == nil {
			all = append(all, addrs...)
		}
	}
	return all
}
