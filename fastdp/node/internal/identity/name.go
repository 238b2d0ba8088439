package identity

import (
	"bytes"
	"cmp"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/peer"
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
