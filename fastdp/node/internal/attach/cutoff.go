package attach

import (
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// The kernel isolates networks by their subnets. A workload whose network was removed, is unknown,
// or has lost its subnet could therefore reach the members of another network. Such a workload is
// cut off: its port is suspended, and its names and backends are withdrawn. Its record stays as it
// is, so all of that is undone if the network comes back.

// check returns the reason why an attachment must be cut off, or nil.
func (n *Networks) check(att store.Attachment) error {
	if n.registry == nil || att.NetworkID == "" {
		return nil
	}
	return n.registry.Check(att.NetworkID)
}

func (n *Networks) isCutOff(att store.Attachment) bool { return n.check(att) != nil }

// Problems returns a problem for each running or kept workload that is cut off.
func (n *Networks) Problems(attachments []store.Attachment) (list []problem.Problem) {
	for _, att := range attachments {
		err := n.check(att)
		if err == nil || att.IsHost() {
			continue
		}
		if att.Keep || n.m.machine.Present(att) {
			list = append(list, problem.NetworkLost.New(att.ID, "%s is cut off from network %s (%s): %v", att.ID, att.Network, att.NetworkID, err))
		}
	}
	return list
}

// applyCutOff cuts a workload off or reconnects it, as its network requires.
func (r *reconciler) applyCutOff(att store.Attachment) error {
	cutOff := !att.IsHost() && r.m.Networks.isCutOff(att)
	if !cutOff && !r.cutOff[att.ID] {
		return nil
	}

	// The port must not wait for a request that has locked the attachment.
	r.cutOff[att.ID] = true
	if err := r.m.cfg.Host.Suspend(att.Port, cutOff); err != nil {
		return fmt.Errorf("cut off or reconnect %s: %w", att.ID, err)
	}
	r.m.Services.Refresh(att.ID)

	r.withLock(att, func(att store.Attachment) {
		if cutOff {
			r.m.Names.withdraw(r.m.Names.entries(att)...)
			return
		}

		delete(r.cutOff, att.ID)
		if r.m.machine.Present(att) {
			r.m.reconnect(att)
		}
	})
	return nil
}

// vacate releases what an attachment that is cut off no longer needs. reason is the result of
// check. The caller holds the lock of the attachment.
func (n *Networks) vacate(ctx context.Context, att store.Attachment, reason error) error {
	exited := !att.Keep && !n.m.machine.Present(att)
	if errors.Is(reason, network.ErrRemoved) && (att.IsHost() || exited) {
		return n.m.End(ctx, att)
	}
	if !att.IsHost() || att.Port == "" {
		return nil
	}

	// The host's interface is named after the subnet, so the other network needs that name. The
	// addresses stay allocated, and wireHost gets them again.
	if err := n.m.disconnect(ctx, att); err != nil {
		return err
	}
	att.Port = ""
	att.Interface = ""
	att.Addresses = nil

	defer n.m.cfg.Hooks.Readdressed()
	return n.m.Put(att)
}
