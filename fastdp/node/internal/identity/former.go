package identity

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh/peer"
)

// rename prepares the state file of the peer last for id.Name.
//
// The workloads normally stay with the host. If id.Name has its own workloads set aside, the two
// sets change places instead, because they may have the same IDs and addresses.
func (id *Identity) rename(last peer.Name) error {
	former, err := id.Store.FormerPeer(id.Name)
	if err != nil {
		return err
	}
	if !former.Complete {
		return id.Store.SetAsideKey()
	}

	connected, err := id.connected()
	if err != nil {
		return err
	}
	running := slices.DeleteFunc(slices.Clone(connected), workload.Record.IsHost)
	if len(running) > 0 {
		return id.renameInUse(former, running[0])
	}

	for _, own := range connected {
		if err := id.Machine.RemovePair(own.Port); err != nil {
			return err
		}
	}
	id.Log.Info("returning to a former peer name", "peer", id.Name, "previous", last)
	return id.renew(last, id.Name)
}

// renameInUse handles the return to a former peer while a workload of the current peer is running.
func (id *Identity) renameInUse(former store.FormerPeer, running workload.Record) error {
	if declared := former.Declared(); len(declared) > 0 {
		return fmt.Errorf("bring back %s of peer %s: %s is running, and may have the same address; stop or park all workloads first, or reboot",
			summarize(declared), former.Name, running.ID)
	}

	if err := id.Store.Discard(former.Name); err != nil {
		return err
	}
	return id.Store.SetAsideKey()
}

// Problems reports the former peers that have something that a user has declared.
func (id *Identity) Problems(current []workload.Record, pools overlayip.Pools) (list []problem.Problem) {
	peers, err := id.Store.FormerPeers()
	if err != nil {
		return []problem.Problem{problem.StateSetAside.New("", "%v", err)}
	}

	for _, former := range peers {
		missing := former.Declared()
		for _, h := range former.KeptAddresses(current) {
			if !overlayip.Has(pools.Addresses(h.Owner), h.Addr.Addr()) {
				missing = append(missing, fmt.Sprintf("the address %s of %s", h.Addr.Addr(), h.Owner))
			}
		}
		if len(missing) == 0 {
			continue
		}

		bringBack := fmt.Sprintf("stop the workloads and the daemon, and %s %s", nodeext.TermSetName, former.Name)
		if former.Name == id.Name {
			bringBack = "detach the workloads that have the same IDs, and restart the daemon"
		}

		p := problem.StateSetAside.New(former.Name.String(), "the state of peer %s is set aside, including %s", former.Name, summarize(missing))
		p.Remedy = fmt.Sprintf("to bring it back, %s; if this host is a clone, or the state is obsolete, delete %s", bringBack, id.Store.SetAsideFile())
		list = append(list, p)
	}
	return list
}

// summarize names the first few items of a list.
func summarize(items []string) string {
	const shown = 5
	if len(items) <= shown {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:shown], ", "), len(items)-shown)
}
