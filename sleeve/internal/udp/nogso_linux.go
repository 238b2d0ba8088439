package udp

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/base/cowmap"
)

const (
	noGSOTime = 10 * time.Minute // GSO is tried again after this time, because the route may have changed
	maxNoGSO  = 1024             // maximum number of addresses in the set
)

// noGSO is the set of remote addresses for which segmentation offload is disabled. An address is
// added if the kernel rejects the offload with EIO, because the route leads through IPsec, or if a
// link detects that a packet filter drops GSO packets. The socket's other destinations are not
// affected.
type noGSO struct {
	until cowmap.Map[netip.Addr, time.Time]
}

func (s *noGSO) has(remote netip.Addr) bool {
	all := s.until.All()
	if len(all) == 0 { // the usual case; avoid reading the clock
		return false
	}
	until, ok := all[remote]
	return ok && time.Until(until) > 0
}

func (s *noGSO) add(remote netip.Addr) {
	s.until.Update(func(all map[netip.Addr]time.Time) {
		if len(all) >= maxNoGSO {
			clear(all)
		}
		all[remote] = time.Now().Add(noGSOTime)
	})
}

// list returns the addresses whose entries have not expired.
func (s *noGSO) list() (remotes []netip.Addr) {
	for remote := range s.until.All() {
		if s.has(remote) {
			remotes = append(remotes, remote)
		}
	}
	return remotes
}
