package core

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/store"
	"github.com/overweave/overweave/internal/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Files in which Linux stores the identity of a host. The first readable file of each group is used. Those below /host are of a pod.
var (
	machineIDFiles  = []string{"/etc/machine-id", "/var/lib/dbus/machine-id", "/host/etc/machine-id", "/host/var/lib/dbus/machine-id"}
	systemUUIDFiles = []string{"/sys/class/dmi/id/product_uuid", "/sys/hypervisor/uuid"}
)

// identify chooses the peer name and stores it. It returns the allocator state that the peer starts
// from, which is either imported or left by the previous run.
func identify(s *Startup) (saved store.Allocations, err error) {
	last := s.Store.Name()
	if s.Import != nil {
		saved, last = s.Import.Allocations, s.Import.Peer
	} else if saved, err = s.Config.Files().LoadAllocations(); err != nil {
		return saved, err
	}
	// The allocator's file has the name if the state file is lost, or if it is a copy of Weave Net's file.
	s.Config.Name = chooseName(s.Config, cmp.Or(last, saved.Peer))
	s.Log.Info("starting", "peer", s.Config.Name, "nickname", s.Config.Nickname)
	return saved, s.Store.SetName(s.Config.Name)
}

// chooseName returns the name of this peer: the configured one; else that of the previous run, or of Weave Net if its data is
// imported; else the MAC address of the bridge, which Weave Net sets to the peer's name; else one derived from the host's
// hardware IDs; else a random one.
func chooseName(c Config, last peer.Name) peer.Name {
	if input.CheckPeerName(last) != nil { // an earlier version stored names without checking them
		last = 0
	}
	if name := cmp.Or(c.Name, last); name != 0 {
		return name
	}
	if name, err := peer.FromBytes(device.BridgeAddr(c.Bridge)); err == nil {
		return name
	}
	machine, system := firstFile(machineIDFiles), firstFile(systemUUIDFiles)
	machine = append(machine, c.Identity...)
	if c.Bridge != host.DefaultBridge && machine != nil { // several daemons on one host are several peers
		machine = append(machine, c.Bridge...)
	}
	if machine == nil && system == nil {
		return peer.Random()
	}
	return peer.FromHardware(machine, system)
}

// firstFile returns the contents of the first file that has an ID, nil if there is none. Images of machines have an empty file, or one
// with the word "uninitialized".
func firstFile(paths []string) []byte {
	for _, path := range paths {
		if b, err := os.ReadFile(path); err == nil && !slices.Contains([]string{"", "uninitialized"}, string(bytes.TrimSpace(b))) {
			return b
		}
	}
	return nil
}

// keepShortID stores the short ID that the mesh assigns to this peer, so that the next run uses the same one. Flows in the
// kernels of all hosts contain it.
func keepShortID(ctx context.Context, s *Services) error {
	changed := make(chan struct{}, 1)
	stop := s.Plane.Switch.Forwarder().Watch(func(overlay.Change) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})
	defer stop()
	for {
		if id, ok := s.Plane.Switch.Forwarder().Routes().ShortID(s.Config.Name); ok {
			if err := s.Store.SetShortID(id); err != nil {
				s.Log.Warn("short id not stored", "err", err)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
