package driver

import (
	"errors"
	"os"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

var (
	errRunTwice   = errors.New("fastdp: Run was called before")
	errNotRunning = errors.New("fastdp: the datapath is not running")
	errGone       = errors.New("fastdp: the datapath is gone")
)

// isGone reports whether an error says that there is no such datapath.
func isGone(err error) bool { return errors.Is(err, errGone) || errors.Is(err, os.ErrNotExist) }

// state is shared by the handlers, the revalidator and the ports. It lives as long as the Driver.
type state struct {
	cfg        Config // constant
	translator *translate.Translator
	keeper     *keeper.Keeper
	flows      flowtable.Table
	changes    *changes
	count      counters

	portsTouched chan struct{}          // ports may have changed
	kernel       atomic.Pointer[kernel] // nil: not running
	sweeps       atomic.Uint64          // number of the last sweep
	resync       atomic.Bool            // forces the next sweep to be a full sweep
	stopping     atomic.Bool            // the driver is preparing the flows for its exit
	reportPID    atomic.Uint32          // the upcall socket for the reports of idle flows
	hasMeter     atomic.Bool            // the datapath has translate.ReportMeter
}

// kernel is a running datapath: the connection to the kernel, and the datapath's index there.
type kernel struct {
	conn    *odp.Conn
	index   odp.Index
	sockets atomic.Pointer[sockets]
}

// sockets are the upcall sockets of the ports of this host, and of tunnels. They are separate so that a container that causes
// many upcalls does not delay heartbeats.
type sockets struct{ local, tunnels []uint32 }

// of returns the sockets for a port.
func (s *sockets) of(r translate.Role) []uint32 {
	if r == translate.RoleTunnel {
		return s.tunnels
	}
	return s.local
}

// Changed schedules the revalidation of the flows that a change affects.
func (s *state) Changed(c vswitch.Change) { s.changes.add(c) }

// touchPorts schedules a reconciliation of the ports.
func (s *state) touchPorts() { chans.Wake(s.portsTouched) }
