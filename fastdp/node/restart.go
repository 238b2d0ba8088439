package node

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/ipam"
)

// restartRecord is what a node stores for its next run when it stops in order.
type restartRecord struct {
	Boot string          `json:"boot"`
	Mesh json.RawMessage `json:"mesh"` // from mesh.Router.PrepareRestart
}

// giveBackGrace is how long running workloads may have to wait for the allocator once the mesh is ready to
// stop. The allocator needs fewer round trips than the mesh, so this covers only the commits to two disks.
const giveBackGrace = 100 * time.Millisecond

// prepareStop asks the other hosts to hold their frames for this host, and lets the frames in flight arrive.
// Meanwhile it gives back free addresses, in case this host does not return. It returns the state for the
// next run, or nil if the mesh has stopped already.
func (n *Node) prepareStop() []byte {
	if n.machine.Crashing.Load() {
		return nil
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	running := n.runningAddresses()
	var givingBack sync.WaitGroup
	givingBack.Go(func() { n.giveBack(ctx, running) })

	state := n.engines.Router.PrepareRestart(context.Background())
	if len(running) > 0 {
		defer time.AfterFunc(giveBackGrace, cancel).Stop()
	}

	givingBack.Wait()
	return state
}

// runningAddresses returns the addresses of the workloads that are plugged in.
func (n *Node) runningAddresses() (list []netip.Addr) {
	for _, att := range n.attachments.List() {
		if att.IsHost() || !att.Phase.Forwards() {
			continue
		}
		for _, p := range att.Addresses {
			list = append(list, p.Addr())
		}
	}
	return list
}

// giveBack gives back free IPv4 addresses. IPv6 needs no such step, because each host has a block of its own.
func (n *Node) giveBack(ctx context.Context, running []netip.Addr) {
	if n.pools.V4 == nil {
		return
	}

	// The allocator has stopped already if the node has failed.
	if err := n.pools.V4.PrepareStop(ctx, running); err != nil && !errors.Is(err, ipam.ErrNotRunning) {
		n.log.Info("free addresses may stay unusable until this host returns", "err", err)
	}
}

// saveForRestart stores the result of prepareStop.
func (n *Node) saveForRestart(state []byte) {
	if state == nil {
		return
	}

	n.store.SetLater(store.KeyRestart, restartRecord{Boot: n.machine.BootID(), Mesh: state})
	if err := n.store.Flush(); err != nil {
		n.log.Warn("neighbours not stored for the next start", "err", err)
	}
}

// resume restores the members of the previous run. It reconnects to that run's neighbours at once, if the run has
// just stopped in order, in this boot.
func (n *Node) resume() {
	if err := n.targets.RestoreAddressBook(); err != nil {
		n.log.Warn("stored peer addresses ignored", "err", err)
	}

	var last restartRecord
	n.store.Get(store.KeyRestart, &last)
	if last.Mesh == nil || last.Boot != n.machine.BootID() {
		return
	}

	// If this run crashes, the next run must not restore an FDB whose addresses may have moved by then.
	n.store.SetLater(store.KeyRestart, restartRecord{})

	if err := n.engines.Router.Resume(last.Mesh); err != nil {
		n.log.Warn("stored neighbours ignored", "err", err)
	}
}
