package declared

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// applyWorkload restores a workload unless it is in present, which is sorted by ID.
func (r *run) applyWorkload(ctx context.Context, saved backup.Workload, present []backup.Workload) {
	item := "workload " + saved.ID
	att := r.attachmentOf(saved)
	want := workloadOf(att)
	want.Movable = saved.Movable

	byID := func(w backup.Workload, id string) int { return strings.Compare(w.ID, id) }
	if i, found := slices.BinarySearchFunc(present, want.ID, byID); found {
		r.compare(item, workloadDifferences(present[i], want))
		return
	}

	// The cluster's record is newer than any backup. The workload may also have become movable
	// since the export.
	record := r.directory.Get(want.ID)
	if record.Live() && (want.Movable || slices.Contains(record.Addresses, want.Addresses[0])) {
		r.compareRecord(item, record, want)
		return
	}

	if other, known := r.cfg.Attachments.Get(want.ID); known && !other.IsPlaceholder() {
		r.report(item, backup.Differs, "another workload on this host has the ID; detach it first")
		return
	}
	r.createWorkload(ctx, item, att, want.Movable)
}

// compareRecord reports on a movable workload that the cluster knows, and that this host lacks.
func (r *run) compareRecord(item string, record movable.Record, want backup.Workload) {
	now, err := workloadOfRecord(record)
	if err != nil {
		r.report(item, backup.Differs, err.Error())
		return
	}

	place := ""
	if _, reachable := r.cfg.Router.Member(record.Host); !reachable {
		place = fmt.Sprintf("it is on the unreachable host %s; if that host is lost, attach it with %s",
			record.Place(), r.cfg.Terms.Of(nodeext.TermForce))
	} else if !r.directory.IsHere(record) {
		place = "it has moved to " + record.Place()
	}
	r.compare(item, append(workloadDifferences(now, want), place))
}

func (r *run) createWorkload(ctx context.Context, item string, att workload.Record, isMovable bool) {
	n, err := r.join(att.Network, att.Addresses...)
	att.NetworkID = n.ID

	plan := creation{item: item, detail: "parked", obstacle: cmp.Or(err, r.cfg.Rules.Check(att), r.cfg.Attachments.CheckDeclare(att, isMovable))}
	for _, p := range att.Addresses {
		plan.obstacle = cmp.Or(plan.obstacle, r.addressObstacle(p, att.ID))
	}

	// A workload is worth more than its gateway's address, which DHCP can change.
	if err := r.gatewayObstacle(att); err != nil {
		plan.detail = fmt.Sprintf("parked, but it gets another gateway: %v", err)
		att.SharedGateway = netip.Prefix{}
	}

	r.create(ctx, plan, func(ctx context.Context) error {
		if att.SharedGateway.IsValid() {
			release, err := r.directory.ClaimGateway(ctx, n.ID, att.SharedGateway)
			if err != nil {
				return fmt.Errorf("restore its gateway: %w", err)
			}
			defer release()
		}
		return r.cfg.Attachments.Declare(ctx, att, isMovable)
	})
}

// gatewayObstacle returns an error if the address of a workload's shared gateway has another use.
func (r *run) gatewayObstacle(att workload.Record) error {
	addr := att.SharedGateway.Addr()
	if record := r.directory.WithAddress(addr); record.Live() && !movable.IsHolder(record.ID) {
		return fmt.Errorf("%s belongs to %s", addr, record.Owner())
	}
	if h, held := r.holders[addr]; held && !movable.IsHolder(h.Owner) {
		return h.conflict()
	}
	return nil
}
