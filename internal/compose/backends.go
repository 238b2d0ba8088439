package compose

import (
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/peer"
)

// backendHosts knows which peers have backends of services. The zero value is empty.
type backendHosts struct {
	mu     sync.Mutex
	byAddr map[netip.Addr]peer.Name
	counts map[peer.Name]int
}

// changeBackends implements network.Config.OnBackendChanges.
func (e *Engines) changeBackends(changes map[netip.Addr]peer.Name) {
	e.backends.change(changes)
	if e.Distances != nil {
		e.Distances.ChangeBackends(changes)
	}
}

func (b *backendHosts) change(changes map[netip.Addr]peer.Name) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byAddr == nil {
		b.byAddr = map[netip.Addr]peer.Name{}
		b.counts = map[peer.Name]int{}
	}

	for addr, host := range changes {
		if before, known := b.byAddr[addr]; known {
			delete(b.byAddr, addr)
			b.counts[before]--
			if b.counts[before] == 0 {
				delete(b.counts, before)
			}
		}
		if host != 0 {
			b.byAddr[addr] = host
			b.counts[host]++
		}
	}
}

// BackendHosts returns the sorted names of the peers that have backends of services.
func (e *Engines) BackendHosts() []peer.Name {
	e.backends.mu.Lock()
	defer e.backends.mu.Unlock()
	return slices.Sorted(maps.Keys(e.backends.counts))
}
