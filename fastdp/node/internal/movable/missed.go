package movable

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
)

// missedAfter is how long the switch gets to learn of a move by itself, and to adopt the kernel's entries after a
// start. Each host waits for up to as long again, so that the first announcement serves all hosts.
const missedAfter = time.Second

// FollowMoves corrects the switch after moves that it has missed, until ctx is canceled.
//
// A host whose daemon is down or cut off does not get the frames that announce a guest. It would keep sending to
// the previous host, which drops the frames, until the guest speaks to it.
func (v *Mover) FollowMoves(ctx context.Context) {
	if v.directory.WaitSync(ctx) != nil {
		return
	}

	for {
		select {
		case <-v.directory.movedDue:
		case <-ctx.Done():
			return
		}

		moved := v.directory.takeMoved()
		if backoff.Sleep(ctx, missedAfter+rand.N(missedAfter)) != nil {
			return
		}
		for _, id := range moved {
			v.locate(v.directory.Get(id))
		}
	}
}

// locate has a guest announced again if the switch looks for it on another host. The record does not change the
// switch directly, because the guest may have moved on since.
func (v *Mover) locate(r Record) {
	mac, err := overlay.ParseMAC(r.MAC)
	if err != nil || !r.TAP || v.directory.IsHere(r) {
		return
	}

	if at, known := v.cfg.Station(mac); !known || at == r.Host {
		return
	}

	// A host whose daemon is down announces its guests when it starts.
	v.start(func() {
		if err := v.askToAnnounce(r.Host, r.ID); err != nil {
			v.cfg.Log.Debug("guest not announced again", "attachment", r.ID, "peer", r.Place(), "err", err)
		}
	})
}

// noteMove makes FollowMoves look at a record. The caller holds mu.
func (d *Directory) noteMove(id string) {
	d.moved[id] = true
	chans.Wake(d.movedDue)
}

func (d *Directory) takeMoved() []string {
	d.mu.Lock()
	defer d.mu.Unlock()

	ids := slices.Sorted(maps.Keys(d.moved))
	clear(d.moved)
	return ids
}
