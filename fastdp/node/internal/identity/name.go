package identity

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// The files in which Linux stores the identity of a host. The first readable file of each group is used. The paths
// below /host are the host's files as a pod sees them.
var (
	machineIDFiles  = []string{"/etc/machine-id", "/var/lib/dbus/machine-id", "/host/etc/machine-id", "/host/var/lib/dbus/machine-id"}
	systemUUIDFiles = []string{"/sys/class/dmi/id/product_uuid", "/sys/hypervisor/uuid"}
)

// chooseName returns the peer name. In order of preference, that is the configured name, last, the MAC
// address of the bridge (which Weave Net sets to the peer name), a name derived from the host's
// hardware IDs, or a random name.
func (id *Identity) chooseName(last peer.Name) peer.Name {
	if input.CheckPeerName(last) != nil { // an earlier release stored names without checking them
		last = 0
	}
	if name := cmp.Or(id.Configured, last); name != 0 {
		return name
	}
	if name, err := peer.FromBytes(id.Machine.BridgeAddr(id.Bridge)); err == nil {
		return name
	}
	machine, system := firstFile(under(id.Machine.Root, machineIDFiles...)), firstFile(under(id.Machine.Root, systemUUIDFiles...))
	machine = append(machine, id.Salt...)
	if id.Bridge != hostnet.DefaultBridge && machine != nil { // several daemons on one host are several peers
		machine = append(machine, id.Bridge...)
	}
	if machine == nil && system == nil {
		return peer.Random()
	}
	return peer.FromHardware(machine, system)
}

// firstFile returns the contents of the first file that holds an ID, or nil. In a machine image, the file is empty
// or holds the word "uninitialized".
func firstFile(paths []string) []byte {
	for _, path := range paths {
		if b, err := os.ReadFile(path); err == nil && !slices.Contains([]string{"", "uninitialized"}, string(bytes.TrimSpace(b))) {
			return b
		}
	}
	return nil
}

// KeepShortID stores the short ID that the mesh assigns to this peer, until ctx is canceled. The kernels of all hosts
// use that ID to forward frames, so the next run must have the same ID.
func (id *Identity) KeepShortID(ctx context.Context, f *vswitch.Forwarder) error {
	changed := make(chan struct{}, 1)
	stop := f.Watch(func(vswitch.Change) { chans.Wake(changed) })
	defer stop()
	for {
		if short, ok := f.Routes().ShortID(id.Name); ok {
			if err := id.Store.SetShortID(short); err != nil {
				id.Log.Warn("short id not stored", "err", err)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
