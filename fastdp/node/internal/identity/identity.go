// Package identity chooses a node's peer name, and keeps a cloned host from using the name of its original.
package identity

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/peer"
)

// Identity is the peer name of a node, together with everything that decides it.
type Identity struct {
	Name peer.Name // set by Choose

	Configured peer.Name // zero unless the operator has chosen the name
	Salt       string    // added to the hardware IDs from which a name is derived
	Bridge     string
	Machine    *machine.Machine
	Store      *store.Store
	Terms      nodeext.Terms
	Log        *slog.Logger
}

// Choose sets and stores the name, and brings back the records that were set aside for it.
// last is the name of the previous run, or zero.
func (id *Identity) Choose(last peer.Name) error {
	id.Name = id.chooseName(last)
	if stored := id.Store.Name(); stored != id.Name {
		if err := id.rename(stored); err != nil {
			return err
		}
	}

	if err := id.Store.SetName(id.Name); err != nil {
		return err
	}
	if err := id.Store.BringBack(); err != nil {
		return err
	}
	return readIDs(id.Machine.Root).save(id.Store)
}

// IsOriginal reports whether this host's files were copied from the named peer.
func (id *Identity) IsOriginal(name peer.Name) bool { return name == loadRecord(id.Store).Original }

// RenewIfCopied starts over as a new peer if the files were written on a machine with other IDs. They are not
// a copy if the operator insists on the stored name, or if the peer's bridge or workloads are still here.
func (id *Identity) RenewIfCopied() error {
	changed := readIDs(id.Machine.Root).changed(id.Store)
	if changed == "" {
		return nil
	}
	original := id.Store.Name()
	bridge, _ := peer.FromBytes(id.Machine.BridgeAddr(id.Bridge)) // zero without a bridge
	attached, err := id.connected()
	if err != nil || id.Configured == original || bridge == original || len(attached) > 0 {
		return err
	}
	name := id.chooseName(0)
	if name == original {
		name = peer.Random()
	}
	id.Log.Warn("state files come from another machine; starting as a new peer", "changed", changed, "original", original, "peer", name)
	return id.renew(original, name)
}

// Yield handles the failure of a node that was refused because a running peer has its name. The node becomes a new
// peer, unless the operator chose the name or workloads depend on it. inUse reports containers that have no record,
// and hide removes the host's own addresses.
func (id *Identity) Yield(refusal error, inUse bool, hide func() error) error {
	name := peer.Random()
	if id.Configured != 0 {
		return fmt.Errorf("%w; if this host is a copy of the other, %s %s", refusal, id.Terms.Of(nodeext.TermSetName), name)
	}
	attached, err := id.connected()
	if err != nil {
		return errors.Join(refusal, err)
	}
	if inUse || len(attached) > 0 {
		return fmt.Errorf("%w; the containers on this host may have duplicate addresses: "+
			"stop them, or %s, and start the daemon again to make this host a new peer", refusal, id.Terms.Of(nodeext.TermCallReset))
	}
	id.Log.Warn("peer name is in use; starting again as a new peer", "original", id.Name, "peer", name, "err", refusal)

	// hide forgets the host's addresses, so they have to be saved first.
	if err := errors.Join(id.Store.SetAside(), hide(), id.renew(id.Name, name)); err != nil {
		return errors.Join(refusal, err)
	}
	return &nodeext.RenamedError{Name: name, Cause: refusal}
}

// connected returns the stored attachments whose interface exists.
func (id *Identity) connected() ([]workload.Record, error) {
	known, err := id.Store.Attachments()
	if err != nil {
		return nil, err
	}
	return id.Machine.Connected(known)
}

// renew turns the state file of the peer original into the state file of another peer, and
// sets the original's records aside. The allocators' files follow in [store.Store.SwitchAllocations].
func (id *Identity) renew(original, name peer.Name) error {
	if err := id.Store.SetAside(); err != nil {
		return fmt.Errorf("set aside the state of peer %s: %w", original, err)
	}

	if err := hostaddr.Reset(id.Store, id.Machine.RemoveAddress); err != nil {
		return err
	}
	r := loadRecord(id.Store)
	r.Original = original
	if err := id.Store.Set(store.KeyMachine, r); err != nil {
		return err
	}
	return id.Store.StartOver(name)
}
