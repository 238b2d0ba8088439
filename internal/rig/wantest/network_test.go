package wantest

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/rig/nattest"
	"github.com/overweave/overweave/mesh"
)

const (
	// branch is the host whose uplink is metered.
	branch = 1

	natTimeout = 30 * time.Second // for TCP; package udpsim has the same timeout for UDP
	tcpHeaders = 52               // IPv4 and TCP, with timestamps
	tcpSegment = 536 - 12
	tcpResend  = 200 * time.Millisecond
)

// A line describes one direction of the path between two hosts.
type line struct {
	delay, jitter time.Duration
	loss          float64
	queue         *queue // the bottleneck, if there is one
}

// A queue is a bottleneck, which several lines may share.
type queue struct {
	rate   float64       // bits per second
	buffer time.Duration // the longest wait; further packets are dropped
	free   time.Time     // when the backlog has been sent
}

// A network applies lines to the simulated Internet, and counts the IP bytes of each host.
type network struct {
	*nattest.Network

	mu       sync.Mutex
	random   *rand.Rand
	hosts    map[netip.Addr]int // by public address
	lines    func(from, to int) line
	up, down map[int]int             // bytes by host
	forgets  bool                    // the NAT of the branch forgets idle TCP connections
	firewall func(from, to int) bool // reports whether a TCP connection is refused; may be nil
}

func newNetwork(seed uint64) *network {
	n := &network{Network: nattest.New(), random: rand.New(rand.NewPCG(seed, 1)), hosts: map[netip.Addr]int{}}
	n.up, n.down = map[int]int{}, map[int]int{}
	n.lines = func(int, int) line { return line{delay: nattest.WANDelay} }
	n.Shape(func(from, to netip.AddrPort, size int) time.Duration {
		return n.carry(n.number(from.Addr()), n.number(to.Addr()), size)
	})
	return n
}

func (n *network) number(addr netip.Addr) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hosts[addr]
}

func (n *network) setLines(lines func(from, to int) line) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lines = lines
}

// bytes returns what the branch has sent and received so far.
func (n *network) bytes() (up, down int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.up[branch], n.down[branch]
}

// bytesByHost returns the sum of what each host has sent and received so far.
func (n *network) bytesByHost() map[int]int {
	n.mu.Lock()
	defer n.mu.Unlock()

	sums := map[int]int{}
	for _, number := range n.hosts {
		sums[number] = n.up[number] + n.down[number]
	}
	return sums
}

// carry returns the delay of a packet, or a negative value if the packet is lost.
func (n *network) carry(from, to, size int) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.up[from] += size
	n.down[to] += size

	l := n.lines(from, to)
	delay := l.delay + time.Duration(n.random.Float64()*float64(l.jitter))
	if q := l.queue; q != nil {
		wait := max(0, time.Until(q.free)) + time.Duration(float64(8*size)/q.rate*float64(time.Second))
		if wait > q.buffer {
			return -1
		}
		q.free = time.Now().Add(wait)
		delay += wait
	}

	if n.random.Float64() < l.loss {
		return -1
	}
	return delay
}

// A tcpStack is the mesh.Network of a host. It applies the lines to its connections.
type tcpStack struct {
	*nattest.TCP
	net  *network
	host int
}

var _ mesh.Network = tcpStack{}

func (s tcpStack) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if s.net.firewall != nil && s.net.firewall(s.host, s.net.number(to.Addr())) {
		return nil, syscall.ECONNREFUSED
	}

	for timeout := time.Second; s.net.carry(s.host, s.net.number(to.Addr()), tcpHeaders) < 0; timeout *= 2 {
		if err := backoff.Sleep(ctx, timeout); err != nil {
			return nil, err
		}
	}

	c, err := s.TCP.Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	return s.shape(c), nil
}

func (s tcpStack) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	l, err := s.TCP.Listen(ctx, addr)
	return tcpListener{l, s}, err
}

type tcpListener struct {
	net.Listener
	stack tcpStack
}

func (l tcpListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.stack.shape(c), nil
}

func (s tcpStack) shape(c net.Conn) net.Conn {
	remote := s.net.number(c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr())
	open, cancel := context.WithCancel(context.Background())
	return &tcpConn{Conn: c, net: s.net, from: s.host, to: remote, open: open, cancel: cancel, used: time.Now()}
}

// A tcpConn charges each segment and its acknowledgement to the lines.
type tcpConn struct {
	net.Conn
	net      *network
	from, to int
	open     context.Context
	cancel   context.CancelFunc
	delay    time.Duration // of the last segment; belongs to the writer

	mu   sync.Mutex
	used time.Time
	dead bool
}

// touch reports whether the NAT still knows the connection.
func (c *tcpConn) touch() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	crossesNAT := c.net.forgets && (c.from == branch || c.to == branch)
	c.dead = c.dead || (crossesNAT && time.Since(c.used) > natTimeout)
	c.used = time.Now()
	return !c.dead
}

func (c *tcpConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.touch()
	return n, err
}

func (c *tcpConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// Write blocks for as long as the data takes beyond the delay of the underlying pipe.
func (c *tcpConn) Write(b []byte) (int, error) {
	if !c.touch() {
		return len(b), nil
	}

	var arrival time.Time
	for segment := range slices.Chunk(b, tcpSegment) {
		delay := c.net.carry(c.from, c.to, tcpHeaders+len(segment))
		for timeout := tcpResend + 2*c.delay; delay < 0; timeout *= 2 {
			if backoff.Sleep(c.open, timeout) != nil {
				return 0, net.ErrClosed
			}
			delay = c.net.carry(c.from, c.to, tcpHeaders+len(segment))
		}

		c.net.carry(c.to, c.from, tcpHeaders)
		arrival, c.delay = time.Now().Add(delay), delay
	}

	if backoff.Sleep(c.open, time.Until(arrival)-nattest.WANDelay) != nil {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}
