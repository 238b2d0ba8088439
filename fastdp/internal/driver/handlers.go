package driver

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/internal/quota"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// handlers is the pool of a datapath's upcall handlers. It has one handler for tunnels for every
// two handlers for local ports, and one handler for the reports of idle flows.
type handlers struct {
	*state
	datapath *kernel
	slowPath *quota.RateLimiter
	serve    func(*handler) // runs a handler; set before replaceStuck is called

	mu   sync.Mutex
	list []*handler // copied on write; only one goroutine writes
}

func newHandlers(s *state, k *kernel) *handlers {
	return &handlers{state: s, datapath: k, slowPath: quota.NewRateLimiter(slowPathRate)}
}

// open opens the initial handlers. Newer kernels reject a port with more upcall sockets than the
// host has CPUs.
func (h *handlers) open(ctx context.Context) error {
	local := min(h.cfg.Handlers, possibleCPUs())
	// Queued upcalls are useless to another datapath, and the number of handlers decides which serve tunnels.
	const kind = "upcalls "
	prefix := fmt.Sprintf("%sdatapath=%d local=%d ", kind, h.datapath.index, local)
	h.cfg.Files.DropOutdated(kind, prefix)

	sources := slices.Concat(
		slices.Repeat([]upcallSource{fromLocalPorts}, local),
		slices.Repeat([]upcallSource{fromTunnels}, (local+1)/2),
		[]upcallSource{fromIdleFlows},
	)
	for i, source := range sources {
		next, err := h.openOne(ctx, prefix+strconv.Itoa(i), source)
		if err != nil {
			return err
		}
		h.list = append(h.list, next) // not shared yet
	}
	h.publishSockets()
	return nil
}

// possibleCPUs returns the kernel's number of possible CPUs, which includes CPUs that this process
// may not use.
func possibleCPUs() int {
	list, _ := os.ReadFile("/sys/devices/system/cpu/possible") // such as 0-7: the last number is the highest
	text := strings.TrimSpace(string(list))
	if n, err := strconv.Atoi(text[strings.LastIndexAny(text, "-,")+1:]); err == nil && n >= 0 {
		return n + 1
	}
	return runtime.NumCPU()
}

func (h *handlers) openOne(ctx context.Context, entry string, source upcallSource) (*handler, error) {
	conn, err := odp.Open(ctx, h.cfg.ODP)
	if err != nil {
		return nil, err
	}
	next := &handler{
		state: h.state, conn: conn, writer: newWriter(h.state, conn, h.datapath.index), slowPath: h.slowPath, source: source,
		entry: entry, renewed: h.publishSockets,
	}
	if next.socket, err = next.open(); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return next, nil
}

// all returns the handlers. The caller must not change the list.
func (h *handlers) all() []*handler {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.list
}

func (h *handlers) close() {
	for _, one := range h.all() {
		one.close()
	}
}

// publishSockets records the handlers' current sockets, and schedules an update of the ports and
// flows that refer to them.
func (h *handlers) publishSockets() {
	h.mu.Lock()
	defer h.mu.Unlock()
	var now sockets
	for _, one := range h.list {
		switch pid := one.upcallReader().PID(); one.source {
		case fromLocalPorts:
			now.local = append(now.local, pid)
		case fromTunnels:
			now.tunnels = append(now.tunnels, pid)
		case fromIdleFlows:
			h.reportPID.Store(pid)
		}
	}
	h.datapath.sockets.Store(&now)
	h.translator.UpcallPID.Store(now.local[0])
	h.touchPorts()
	h.Changed(vswitch.Change{})
}

// replaceStuck replaces handlers that are stuck.
func (h *handlers) replaceStuck(ctx context.Context, now time.Time) error {
	for i, stuck := range h.all() {
		if !stuck.isStuck(now) {
			continue
		}
		h.count.handlersReplaced.Add(1)
		h.cfg.Log.Warn("fastdp: upcall handler stuck, replacing it")
		next, err := h.openOne(ctx, stuck.entry, stuck.source)
		if err != nil {
			return err
		}
		h.mu.Lock()
		h.list = slices.Clone(h.list)
		h.list[i] = next
		h.mu.Unlock()
		h.publishSockets()
		h.serve(next)
		stuck.replaced.Store(true)
		stuck.close()
	}
	return nil
}

func (h *handlers) status() (out []snapshot.Reader) {
	for _, one := range h.all() {
		if one.source == fromIdleFlows {
			continue // it forwards no frames
		}
		socket := one.upcallReader()
		out = append(out, snapshot.Reader{Tunnels: one.source == fromTunnels, Socket: socket.PID(), Stats: socket.Stats()})
	}
	return out
}
