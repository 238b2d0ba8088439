package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// memoryLimit is the heap size, in bytes, at which the garbage collector works harder with a thousand peers.
const memoryLimit = 2000 << 20

type meshOptions struct {
	peers, limit int
	first, count int // of the peers in this process
	processes    int
	steady       time.Duration
	timeout      time.Duration
	profile      string
}

// runMesh runs many peers over TCP on loopback. Each has its own address in 127.0.0.0/8 and the same
// port, as hosts do. Peer i joins through peer (i-1)/2. The last peer has a separate process, so that it
// can be frozen.
func runMesh(ctx context.Context, args []string, out io.Writer) error {
	var o meshOptions
	fs := flag.NewFlagSet("mesh", flag.ContinueOnError)
	fs.IntVar(&o.peers, "peers", 100, "number of peers")
	fs.IntVar(&o.limit, "limit", 0, "connection limit of each peer, 0 for none")
	fs.DurationVar(&o.steady, "steady", 30*time.Second, "how long the idle mesh is measured")
	fs.DurationVar(&o.timeout, "timeout", 5*time.Minute, "give up if the mesh has not settled by then")
	fs.IntVar(&o.processes, "processes", 1, "spread the peers over this many processes; each peer needs about 15 file descriptors")
	fs.IntVar(&o.first, "first", 0, "for child processes: the number of the first peer")
	fs.IntVar(&o.count, "count", 0, "for child processes: the number of peers, which run until standard input ends")
	fs.StringVar(&o.profile, "profile", "", "write a CPU profile of the time until the mesh has settled to this file")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if o.peers < 3 || o.peers > 16000 || o.processes < 1 || o.processes >= o.peers {
		return errors.New("mesh: want --peers from 3 to 16000, and fewer --processes than peers")
	}
	return (&meshBench{o: o}).run(ctx, out)
}

func (m *meshBench) run(ctx context.Context, out io.Writer) error {
	o := &m.o
	var routers sync.WaitGroup
	defer routers.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var parts []*meshPart
	child := o.count > 0
	if !child {
		o.count = (o.peers - 1) / o.processes
		for i := 1; i <= o.processes; i++ {
			p, err := o.startPart(ctx, (o.peers-1)*i/o.processes, min(o.peers, (o.peers-1)*(i+1)/o.processes))
			if err != nil {
				return err
			}
			defer p.stop()
			parts = append(parts, p)
		}
	}
	thousands := float64(max(1000, o.peers)) / 1000 // each peer stores the entries of all peers
	limit := memoryLimit * thousands * thousands * max(0.1, float64(o.count)/float64(o.peers))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(int64(limit)))
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // a collection marks the data of all peers, and delays all of them together
	if err := m.build(); err != nil {
		return err
	}
	m.start, m.startCPU = time.Now(), stats.CPUTime()
	for _, r := range m.routers {
		routers.Go(func() { cancel(r.Run(ctx)) })
	}
	if child {
		return m.runPart(ctx, out)
	}
	return cmp.Or(m.measure(ctx, parts, out), context.Cause(ctx))
}

type meshBench struct {
	o        meshOptions
	routers  []*mesh.Router
	senders  []gossip.Sender
	received []*benchReceiver
	start    time.Time
	startCPU time.Duration
	reported time.Duration // how long it took until all peers reported the frozen peer
}

// clusterAddress returns the address of peer i.
func clusterAddress(i int) netip.AddrPort {
	n := i + 2
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 77, byte(n >> 8), byte(n)}), 26783)
}

func (m *meshBench) build() error {
	for i := m.o.first; i < m.o.first+m.o.count; i++ {
		c := mesh.Config{
			Name: peer.Name(0x020000000001 + i), Nickname: "host" + strconv.Itoa(i), Listen: clusterAddress(i), DefaultPort: clusterAddress(i).Port(),
			ConnLimit: cmp.Or(m.o.limit, -1), Plaintext: true,
		}
		if i > 0 {
			c.Targets = []string{clusterAddress((i - 1) / 2).String()}
		}
		r, err := mesh.New(c)
		if err != nil {
			return err
		}
		receiver := &benchReceiver{got: new(atomic.Int64), from: peer.Name(0x020000000001 + m.o.first)}
		s, err := r.Join("bench", receiver)
		if err != nil {
			return err
		}
		m.routers, m.senders, m.received = append(m.routers, r), append(m.senders, s), append(m.received, receiver)
	}
	return nil
}

// measure prints when the mesh has settled in all processes. It then measures the idle mesh, a broadcast
// and a failure as the peers of this process see them.
func (m *meshBench) measure(ctx context.Context, parts []*meshPart, out io.Writer) error {
	stop, err := stats.Profile(m.o.profile)
	if err != nil {
		return err
	}
	res, err := m.settle(ctx)
	if err := errors.Join(err, stop()); err != nil {
		return err
	}
	for _, p := range parts {
		var other meshResult
		if err := json.NewDecoder(p.stdout).Decode(&other); err != nil {
			return fmt.Errorf("mesh: no result from a child process: %w", err)
		}
		res.Settled, res.CPU, res.MiB = max(res.Settled, other.Settled), res.CPU+other.CPU, res.MiB+other.MiB
	}
	fmt.Fprintf(out, "%d peers: known, settled and reached by a broadcast after %.1f s and %.1f CPU-s; %.1f connections each, %.0f MiB\n",
		m.o.peers, res.Settled.Seconds(), res.CPU.Seconds(), res.Conns, res.MiB)
	alive, err := m.watchLast(ctx)
	if err != nil {
		return err
	}
	cpu := stats.CPUTime()
	if err := pause(ctx, m.o.steady); err != nil {
		return err
	}
	idle := (stats.CPUTime() - cpu).Seconds() * 1000 / m.o.steady.Seconds() / float64(m.o.count)
	took, err := m.broadcast(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "idle: %.2f ms of CPU time per peer and second; a broadcast of 1 kB reaches all after %d ms\n", idle, took.Milliseconds())
	if m.reported, err = m.freeze(ctx, parts[len(parts)-1].cmd.Process, alive); err == nil {
		fmt.Fprintf(out, "all report a frozen peer after %.1f s\n", m.reported.Seconds())
	}
	return err
}

// watchLast follows, for each peer, whether its events say that the last peer is alive.
//
// A subscription starts with an event for every peer. A thousand subscriptions at once would stall this
// process, which looks like overload to the failure detectors, so they start one after the other.
func (m *meshBench) watchLast(ctx context.Context) ([]atomic.Bool, error) {
	alive := make([]atomic.Bool, len(m.routers))
	last := peer.Name(0x020000000000 + m.o.peers)
	watch := func(i int) {
		for e := range m.routers[i].WatchPeers(ctx) {
			if e.Peer.Name == last {
				alive[i].Store(e.Kind != mesh.PeerFailed)
			}
		}
	}
	for i := range m.routers {
		go watch(i)
		if err := pause(ctx, time.Duration(m.o.peers)*3*time.Microsecond); err != nil {
			return nil, err
		}
	}
	return alive, nil
}

// freeze stops the process of the last peer, and returns how long it takes until all peers report that.
func (m *meshBench) freeze(ctx context.Context, victim *os.Process, alive []atomic.Bool) (time.Duration, error) {
	if _, err := m.await(ctx, "the last peer is not alive", func(i int) bool { return alive[i].Load() }); err != nil {
		return 0, err
	}
	if err := victim.Signal(syscall.SIGSTOP); err != nil {
		return 0, err
	}
	return m.await(ctx, "the frozen peer was not reported", func(i int) bool { return !alive[i].Load() })
}

// benchReceiver counts the broadcasts of the peer from, or of all peers if from is zero, and passes them on.
type benchReceiver struct {
	got  *atomic.Int64
	from peer.Name
}

func (benchReceiver) OnUnicast(peer.Name, []byte) error { return nil }

func (b benchReceiver) OnBroadcast(src peer.Name, msg []byte) (gossip.Data, error) {
	if b.from == 0 || b.from == src {
		b.got.Add(1)
	}
	return benchData{msg}, nil
}

func (benchReceiver) OnGossip([]byte) (gossip.Data, error) { return nil, nil }
func (benchReceiver) OnPeerGone(peer.Name)                 {}
func (benchReceiver) State() gossip.Data                   { return nil }

type benchData struct{ b []byte }

func (d benchData) Encode() [][]byte              { return [][]byte{d.b} }
func (d benchData) Merge(gossip.Data) gossip.Data { return d }

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
