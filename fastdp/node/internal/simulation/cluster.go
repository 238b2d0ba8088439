package simulation

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/mesh/peer"
)

// A simulation is the cluster of one seed, and everything that has been observed in it.
type simulation struct {
	network      *simhost.Network
	hosts        []*host
	delay        time.Duration // of the underlay, in one direction
	password     string
	reclaimAfter time.Duration

	history   *history
	timeline  timeline
	traffic   traffic
	workloads workloads
	owners    owners
	gateways  gateways
}

// A host is a machine of the cluster.
type host struct {
	*simhost.Host
	peer peer.Name

	// turn belongs to the fault that controls the host's daemon.
	turn turn
	// noticed gets an element whenever a standby finds that its path to this gateway works.
	noticed chan struct{}
}

var modes = []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN}

// A layout describes a cluster.
type layout struct {
	delay        time.Duration
	password     string
	reclaimAfter time.Duration // zero for the default
	hosts        []hostLayout
}

type hostLayout struct {
	mode     hostnet.Mode
	handover bool
	rank     int // below 256; it orders the peer names, which break many ties
}

func chooseLayout(random dice) layout {
	l := layout{delay: random.scale(500*time.Microsecond, 20*time.Millisecond)}
	if random.chance(0.8) {
		l.password = "a password for the simulation"
	}

	mode, mixed := pick(random, modes), random.chance(0.25)
	for range pick(random, []int{3, 3, 4}) {
		if mixed {
			mode = pick(random, modes)
		}
		l.hosts = append(l.hosts, hostLayout{mode: mode, handover: random.chance(0.9), rank: random.IntN(256)})
	}
	return l
}

// newSimulation creates a cluster and starts its daemons.
func newSimulation(t *testing.T, l layout) *simulation {
	s := &simulation{delay: l.delay, password: l.password, reclaimAfter: l.reclaimAfter, history: newHistory()}
	s.network = simhost.NewNetwork(t, s.delay, s)
	s.history.note("one-way delay %v, encrypted %t", s.delay, s.password != "")

	for i, hl := range l.hosts {
		s.addHost(string(rune('a'+i)), hl)
	}

	for _, h := range s.hosts {
		s.startDaemon(h)
	}
	return s
}

// addHost adds a host that does not run a daemon yet.
func (s *simulation) addHost(name string, l hostLayout) *host {
	h := &host{
		Host:    s.network.AddHost(simhost.HostConfig{Name: name, Mode: l.mode, Handover: l.handover}),
		peer:    0x020000000000 | peer.Name(l.rank<<8|(0xa+len(s.hosts))),
		turn:    newTurn(),
		noticed: make(chan struct{}, 1),
	}
	s.hosts = append(s.hosts, h)
	s.history.note("host %s is %s: mode %s, handover %t", h, h.peer, h.Mode, h.Handover)
	return h
}

func (s *simulation) startDaemon(h *host) {
	c := node.Config{
		Password:  s.password,
		Plaintext: s.password == "",
		Range:     netip.MustParsePrefix("10.32.0.0/16"),
		Log:       s.history.logger(h, func(line string) { s.readLog(h, line) }),
		Tune: func(settings *node.Settings) {
			settings.Mesh.Name = h.peer
			settings.IPAM.ReclaimAfter = s.reclaimAfter
		},
	}
	for _, other := range s.hosts {
		c.Peers = append(c.Peers, other.Name)
	}
	s.must(h.Start(c), "start the daemon of", h)
}

// readLog passes the events that a daemon reports only in its log to the checks.
func (s *simulation) readLog(h *host, line string) {
	if strings.Contains(line, claimMessage) {
		s.noteClaim(h)
	}
}

// must reports the failure of a step that no fault may prevent.
func (s *simulation) must(err error, step string, h *host) {
	if err != nil {
		s.history.violate(time.Now(), "daemons start and stop", "%s %s: %v", step, h, err)
	}
}

func (s *simulation) othersThan(h *host) []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(other *host) bool { return other == h })
}

// hostNamed returns the host with a peer name, or nil.
func (s *simulation) hostNamed(name peer.Name) *host {
	for _, h := range s.hosts {
		if h.peer == name {
			return h
		}
	}
	return nil
}

// haveTunnel reports whether the modes of two hosts let their kernels forward frames to each other.
func haveTunnel(a, b *host) bool { return a.Mode != hostnet.ModeBridge && b.Mode != hostnet.ModeBridge }

// Exposed implements [simhost.Observer].
func (s *simulation) Exposed(from *simhost.Host, data []byte) {
	if !bytes.Contains(data, []byte(marker)) {
		return
	}

	first := !s.traffic.exposed.Swap(true)
	if first && s.password != "" {
		s.history.violate(time.Now(), "no frame is unencrypted", "host %s sent a workload's frame in plain text", from)
	}
}

// Stormed implements [simhost.Observer].
func (s *simulation) Stormed(from, to netip.AddrPort) {
	s.history.violate(time.Now(), "no loop multiplies frames", "a storm of datagrams includes some from %s to %s", from, to)
}

// Traced implements [simhost.Observer].
func (s *simulation) Traced(at *simhost.Host, what simhost.Step, data []byte) {
	s.traffic.update(data, func(f *frame) { f.steps = append(f.steps, step{at, what}) })
}
