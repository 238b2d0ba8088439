package machine

import "github.com/overweave/overweave/fastdp/node/internal/workload"

// Resides reports whether the identity in a record still denotes the namespace in which the workload was
// attached. If the identity is not unique, the port is the proof, because the kernel removes the interfaces
// of a namespace before it reuses the inode number.
func (m *Machine) Resides(att workload.Record) bool {
	return att.Namespace.Unique() || m.Present(att)
}

// Locate returns the device of a record, with a path that leads to no other namespace than the workload's
// own. Names and process IDs are reused, and other programs enter namespaces by the path in the record.
//
// If the path is gone although the interface exists, and search is set, Locate looks for another path.
func (m *Machine) Locate(att workload.Record, search bool) workload.Device {
	d := att.Device
	if att.Kind() != workload.Container {
		return d
	}

	// Docker had not created the namespace yet, or the record is from release 0.5.
	if d.Namespace.IsZero() {
		if ref, ok := m.Holder(d.NetNS, d.Port); ok {
			d.Namespace = ref.Identity
		}
		return d
	}

	if d.Entry != "" && m.Gone(d.Ref()) {
		d.Entry = ""
	}

	ref, err := m.Identify(d.NetNS)
	if err == nil && ref.Identity == d.Namespace {
		d.Entry = ""
		return d
	}
	if err == nil {
		d.NetNS = ""
	}

	if search && d.Entry == "" && m.Present(att) {
		d.Entry = m.Search(d.Namespace)
	}
	return d
}
