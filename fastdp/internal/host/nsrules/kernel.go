package nsrules

import (
	"errors"
	"slices"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// translation is the contents of the two nftables tables of a namespace. It is not modified in place.
type translation struct {
	services Services
	exit     redirects
}

func (t translation) equal(other translation) bool {
	return t.services.Equal(other.services) && slices.Equal(t.exit, other.exit)
}

// kernelState caches the kernel's state in a namespace. Only the running update uses it.
type kernelState struct {
	nsid      int
	routes    routeState
	examined  bool // the routes have been read
	foundExit bool // the namespace was using an exit gateway then

	rules translation
	// generation is the ruleset's generation number at which the tables were known to match the
	// rules field, or 0 if their contents are unknown. Every nftables transaction, by any program,
	// increments the kernel's number.
	generation uint32
}

// newKernelState describes a new namespace, which has no tables and a ruleset with the number 1.
func newKernelState() kernelState { return kernelState{nsid: -1, generation: 1} }

// recognize records the ID by which notifications refer to a namespace. The ID never changes, so on
// a kernel without namespace cookies it also reveals a new namespace that has reused the inode
// number.
func (k *kernelState) recognize(ns *namespace.Handle, id namespace.Identity, verify bool) error {
	if id.Unique() && (k.nsid >= 0 || !verify) {
		return nil
	}
	nsid := ns.ID()
	if k.nsid >= 0 && nsid != k.nsid {
		return errReplaced
	}
	k.nsid = nsid
	return nil
}

// update brings a namespace into its wanted state, and returns which flows may contradict the new rules. Unless
// verify is set, it relies on the previous update.
func (k *kernelState) update(ns *namespace.Handle, want desired, verify bool) (stale staleFlows, err error) {
	rules := translation{services: want.services, exit: k.rules.exit}
	if want.keepServices {
		rules.services = k.rules.services
	}
	// A client with an exit gateway must not fall back to its own uplink when it loses the overlay.
	if !want.keepExit {
		var hadExit bool
		if hadExit, err = k.routes.update(ns, want.routing, verify); !k.examined {
			k.examined, k.foundExit = true, hadExit
		}
		rules.exit = k.routes.redirects()
	}
	if verify || k.generation == 0 || !rules.equal(k.rules) {
		var failed error
		stale, failed = k.writeTables(ns, rules, want)
		err = errors.Join(err, failed)
	}
	return stale, err
}
