package shortcut

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// idleTimeout is how long an address stays active after its last frame.
	idleTimeout = time.Minute
	// maxSenders limits the containers' ports that have the program. Attaching or detaching a program waits
	// for an RCU grace period while it blocks all other changes of network devices. We measured 14 ms for
	// that, and the process cannot exit before all programs are detached.
	maxSenders = 64
	// maxNewSenders limits the ports that get the program in one check, for the same reason.
	maxNewSenders = 8
)

// activeSet holds the local MAC addresses that have recently exchanged frames with other hosts. Only these
// addresses use the shortcut. The kernel sends no notification when another agent attaches a tcx program
// to a port, so each port that uses the shortcut must be polled, and idle containers should cost nothing.
type activeSet map[overlay.MAC]activity

type activity struct {
	last time.Time // when the address last had frames
	load uint64    // its frames, halved at each check
}

// update adds the frames since the previous check, and removes the idle addresses.
func (s activeSet) update(frames map[overlay.MAC]uint64, now time.Time) {
	for mac, a := range s {
		if _, used := frames[mac]; !used && now.Sub(a.last) >= idleTimeout {
			delete(s, mac)
		} else {
			s[mac] = activity{a.last, a.load / 2}
		}
	}
	for mac, n := range frames {
		if a, known := s[mac]; known || len(s) < program.MaxUsage {
			s[mac] = activity{now, a.load + n}
		}
	}
}

// chooseSenders returns the busiest ports, which should have the program. load has all candidates, and
// current has the ports that have the program now.
func chooseSenders(load map[int]uint64, current map[int]bool) map[int]bool {
	// A port must be more than twice as busy as another port to take its place. Otherwise ports with a
	// similar load would keep replacing each other.
	weight := func(port int) uint64 {
		if current[port] {
			return 2*load[port] + 1
		}
		return load[port]
	}
	busiest := slices.SortedFunc(maps.Keys(load), func(a, b int) int { return cmp.Or(cmp.Compare(weight(b), weight(a)), a-b) })
	chosen, added := map[int]bool{}, 0
	for _, port := range busiest {
		if !current[port] {
			added++
		}
		if len(chosen) < maxSenders && (current[port] || added <= maxNewSenders) {
			chosen[port] = true
		}
	}
	return chosen
}

// portLoads returns the load of each container's port that has an active address.
func (e *engine) portLoads() map[int]uint64 {
	load := map[int]uint64{}
	for mac, port := range e.fdb {
		if e.devices.maySend(port) {
			load[port] += e.active[mac].load
		}
	}
	return load
}

// readFDB returns the ports of the active addresses. It looks up only the addresses that are not in known.
// The port is 0 if the bridge has not learned the address.
func (e *engine) readFDB(bridge int, known map[overlay.MAC]int) (map[overlay.MAC]int, error) {
	fdb := make(map[overlay.MAC]int, len(e.active))
	for mac := range e.active {
		if port, ok := known[mac]; ok {
			fdb[mac] = port
			continue
		}
		list, err := nlmsg.Request(e.rtnl, unix.RTM_GETNEIGH, 0, nlmsg.Header(unix.SizeofNdMsg, unix.AF_BRIDGE, 0),
			nlmsg.Attr(unix.NDA_LLADDR, mac[:]), nlmsg.Attr(unix.NDA_MASTER, binary.NativeEndian.AppendUint32(nil, uint32(bridge))))
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("look up %s in the FDB: %w", mac, err)
		}
		fdb[mac] = 0
		for _, m := range list {
			// Permanent entries are addresses of the host, and the datapath's entries for tunnels are static.
			if len(m.Data) >= unix.SizeofNdMsg && binary.NativeEndian.Uint16(m.Data[8:])&(unix.NUD_PERMANENT|unix.NUD_NOARP) == 0 {
				fdb[mac] = nlmsg.Index(m.Data)
			}
		}
	}
	return fdb, nil
}
