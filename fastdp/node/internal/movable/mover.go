package movable

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	// callPatience is how long the calls of a live migration are repeated.
	callPatience = time.Minute
	callPause    = time.Second
)

// Workloads is the table of this host's workloads.
type Workloads interface {
	// Update locks an ID, and calls f with its record, which may be absent.
	Update(ctx context.Context, id string, f func(workload.Record) error) error
	// Apply changes a locked record. It returns the record as it is afterwards, even after an error.
	Apply(context.Context, workload.Record, workload.Intent) (workload.Record, error)
}

// MoverConfig configures a Mover.
type MoverConfig struct {
	Directory *Directory
	Workloads Workloads
	Calls     *rpc.Service // it must not be running yet
	Machine   *machine.Machine
	Guests    machine.Guests
	Rules     *rules.Manager

	// Guest describes a workload for Guests.
	Guest func(workload.Record) guest.Guest
	// NewDevice returns the device that a workload with an ID gets by default.
	NewDevice func(id string) workload.Device
	// NetworkLost reports whether the cluster no longer has the named network with an ID.
	NetworkLost func(ctx context.Context, id string) bool
	// Station returns the peer to which the switch sends the frames for a MAC address.
	Station func(overlay.MAC) (at peer.Name, known bool)

	Terms nodeext.Terms
	Log   *slog.Logger
}

// A Mover keeps this host's movable workloads in line with the cluster's records, and is this host's side
// of a move. It is safe for concurrent use. The caller of a method that takes a workload.Record must hold
// the lock of that record.
type Mover struct {
	cfg       MoverConfig
	directory *Directory

	background context.Context // of the goroutines that outlive a request
	stop       context.CancelFunc
	running    sync.WaitGroup

	mu      sync.Mutex
	watched map[string]context.CancelFunc // by port; see Watch
}

// NewMover returns a Mover that answers the calls of other hosts.
func NewMover(c MoverConfig) *Mover {
	v := &Mover{cfg: c, directory: c.Directory, watched: map[string]context.CancelFunc{}}
	v.background, v.stop = context.WithCancel(context.Background())

	rpc.Handle(c.Calls, fetchMethod, v.handleFetch)
	rpc.Handle(c.Calls, announceMethod, v.handleAnnounce)
	rpc.Handle(c.Calls, informedMethod, c.Directory.handleInformed)
	return v
}

// start runs f in the background, unless the Mover is closed.
func (v *Mover) start(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.background.Err() == nil {
		v.running.Go(f)
	}
}

// untilAnswered repeats an idempotent call for up to callPatience while the other host is busy or out of reach.
// Both hosts of a move are busy if all guests migrate at once.
func (v *Mover) untilAnswered(ctx context.Context, call func() error) error {
	end := time.Now().Add(callPatience)
	for {
		err := call()
		unanswered := errors.Is(err, rpc.ErrNoAnswer) || errors.Is(err, gossip.ErrUnreachable) || errors.Is(err, gossip.ErrOverloaded)
		if !unanswered || time.Now().After(end) {
			return err
		}

		if backoff.Sleep(ctx, callPause) != nil {
			return err
		}
	}
}

// Close stops the work in the background, and waits for it.
func (v *Mover) Close() {
	v.mu.Lock()
	v.stop()
	v.mu.Unlock()

	v.running.Wait()
}

func (v *Mover) self() gossip.Member { return v.directory.cfg.Bus.Self() }

// source returns a live record in the form that requests build on.
func (v *Mover) source(r Record) (workload.Source, error) {
	att, err := r.Workload()
	att.Base = IdentityOf(att).Encode()

	return workload.Source{Identity: att.Identity, Lifetime: att.Lifetime, GuestOptions: att.GuestOptions, Guarded: att.Guarded}, err
}
