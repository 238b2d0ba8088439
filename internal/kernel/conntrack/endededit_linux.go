package conntrack

import "github.com/mdlayher/netlink"

// A Mark is the conntrack mark of the connections that a rule set has ended. Kernels before 5.4 cannot have the set
// of an [Ended], and rely on the mark alone.
//
// On other kernels, an ended connection gets the mark as long as no other program is seen to use marks in the
// namespace. It then stays ended if its table is deleted while the daemon is stopped.
type Mark uint32

// The marks of network policies, and of the host's own firewall rules.
const (
	PolicyMark   Mark = 0x0e0d0e0d
	FirewallMark Mark = 0x0e0d0e0e
)

const refusedMarks Mark = 0x0e0e0000

// RefusedMark returns the mark for the access rules of the node with a peer port.
func RefusedMark(port uint16) Mark { return refusedMarks | Mark(port) }

func (m Mark) isForeign() bool {
	return m != 0 && m != PolicyMark && m != FirewallMark && m&^0xffff != refusedMarks
}

// An endedEdit collects the changes that one review makes to an [Ended]. The maps hold the IDs of entries.
type endedEdit struct {
	mark       Mark
	onlyMarks  bool // the kernel cannot have the set
	listed     map[uint32]bool
	incomplete bool // a table's set is new, and lacks the listed IDs

	add, remove      map[uint32]bool // remove starts with all listed IDs, and keeps the IDs that the dump does not have
	marked, unmarked []netlink.Message
	foreignMarks     bool
}

// see is called for every entry of the dump, and reports whether the connection has been ended.
func (d *endedEdit) see(e *Entry) bool {
	listed, marked := d.listed[e.ID], Mark(e.Mark) == d.mark
	d.foreignMarks = d.foreignMarks || Mark(e.Mark).isForeign()
	delete(d.remove, e.ID)
	if listed && d.incomplete || marked && !listed {
		d.add[e.ID] = true
	}
	return listed || marked
}

// confirm keeps a connection ended, even if the former rules have reopened it since the set was read.
func (d *endedEdit) confirm(e *Entry) { d.add[e.ID] = true }

func (d *endedEdit) end(e *Entry) {
	d.add[e.ID] = true
	if e.Mark == 0 || d.onlyMarks {
		d.marked = append(d.marked, setMark(e, d.mark))
	}
}

func (d *endedEdit) reopen(e *Entry) {
	delete(d.add, e.ID)
	if d.listed[e.ID] {
		d.remove[e.ID] = true
	}
	if Mark(e.Mark) == d.mark {
		d.unmarked = append(d.unmarked, setMark(e, 0))
	}
}

// marks returns the requests that change the marks of entries.
func (d *endedEdit) marks() []netlink.Message {
	if d.foreignMarks && !d.onlyMarks {
		return d.unmarked
	}
	return append(d.unmarked, d.marked...)
}
