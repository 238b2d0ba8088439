package mesh

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/record"
)

// A cloud is a set of private networks that all use the same addresses. Machine i has the address host(i) in the
// simulated network, which no router sees, and the public address 192.0.2.i by one-to-one NAT.
type cloud struct {
	*meshtest.Network
	t *testing.T

	mu       sync.Mutex
	machines map[int]*machine
}

type machine struct {
	cloud   *cloud
	number  int
	lan     int
	private netip.Addr
	log     logBuffer

	closed atomic.Bool  // the public address accepts no connections
	off    atomic.Bool  // no address responds
	dials  atomic.Int64 // attempts of this machine
}

func newCloud(t *testing.T) *cloud {
	return &cloud{Network: meshtest.NewNetwork(time.Millisecond), t: t, machines: map[int]*machine{}}
}

// add adds machine i to a private network, with the address 172.16.0.last.
func (c *cloud) add(i, lan, last int) *machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.machines[i] = &machine{cloud: c, number: i, lan: lan, private: netip.AddrFrom4([4]byte{172, 16, 0, byte(last)})}
	return c.machines[i]
}

func (c *cloud) find(match func(*machine) bool) *machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.machines {
		if match(m) {
			return m
		}
	}
	return nil
}

func (m *machine) public() netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(m.number)}) }
func (m *machine) nickname() string   { return fmt.Sprint("node", m.number) }

func (m *machine) target() string {
	return fmt.Sprintf("%s@%s+%s", m.nickname(), m.private, m.public())
}

// config returns a configuration with the other machines as targets.
func (m *machine) config(targets ...*machine) Config {
	c := Config{
		Name: name(m.number), Nickname: m.nickname(), Network: m, Listen: netip.AddrPortFrom(m.private, DefaultPort),
		Password: []byte("secret"), Log: slog.New(slog.NewTextHandler(&m.log, nil)),
	}
	for _, other := range targets {
		if other != m {
			c.Targets = append(c.Targets, other.target())
		}
	}
	return c
}

func (m *machine) start(targets ...*machine) *running { return start(m.cloud.t, m.config(targets...)) }

func (m *machine) Resolve(context.Context, string) ([]netip.Addr, error) { return nil, nil }

func (m *machine) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	m.dials.Add(1)
	source := host(m.number)
	other := m.cloud.find(func(o *machine) bool { return o.lan == m.lan && o.private == to.Addr() })
	if other == nil {
		source = m.public()
		other = m.cloud.find(func(o *machine) bool { return o.public() == to.Addr() && !o.closed.Load() })
	}

	// The kernel repeats a SYN after 1, 3 and 7 seconds.
	for pause := time.Second; other == nil || other.off.Load(); pause *= 2 {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(pause):
		}
	}

	conn, err := m.cloud.Host(source).Dial(ctx, source, netip.AddrPortFrom(host(other.number), to.Port()))
	if err != nil {
		return nil, err
	}
	return machineConn{translatedConn{conn, to}, m}, nil
}

func (m *machine) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	l, err := m.cloud.Host(host(m.number)).Listen(ctx, at)
	return machineListener{l, m}, err
}

type machineListener struct {
	net.Listener
	*machine
}

func (l machineListener) Addr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(l.private, DefaultPort))
}

func (l machineListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	from := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	if o := l.cloud.find(func(o *machine) bool { return host(o.number) == from.Addr() }); o != nil {
		from = netip.AddrPortFrom(o.private, from.Port())
	}
	return machineConn{translatedConn{conn, from}, l.machine}, nil
}

type machineConn struct {
	net.Conn
	local *machine
}

func (c machineConn) LocalAddr() net.Addr {
	port := c.Conn.LocalAddr().(*net.TCPAddr).AddrPort().Port()
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.local.private, port))
}

// requirePrivate checks that the routers have a full mesh of connections between private addresses.
func requirePrivate(t *testing.T, routers ...*running) {
	t.Helper()
	for _, r := range routers {
		conns := connected(r)
		require.Len(t, conns, len(routers)-1)
		for peer, addr := range conns {
			require.True(t, addr.IsPrivate(), "%s is connected to %s at %s", r.Self().Name, peer, addr)
		}
	}
}

// requireNoFailure checks that no target would be shown as failed.
func requireNoFailure(t *testing.T, routers ...*running) {
	t.Helper()
	for _, r := range routers {
		for _, target := range r.Status().Targets {
			require.Contains(t, []string{"connected", "suspended"}, target.State, "%+v", target)
			require.NotErrorIs(t, target.Err, ErrPassword)
		}
	}
}

func TestHostTargetsStayOnPrivateAddresses(t *testing.T) {
	for _, firewall := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCloud(t)
			all := []*machine{c.add(1, 1, 1), c.add(2, 1, 2), c.add(3, 1, 3)}
			for _, m := range all {
				m.closed.Store(firewall)
			}

			// Machine 3 has no targets, so the other machines have to find it whenever it returns.
			routers := []*running{all[0].start(all...), all[1].start(all...), all[2].start()}
			time.Sleep(time.Second)
			requirePrivate(t, routers...)

			for i := range 40 {
				routers[2].stop()
				all[2].off.Store(i%2 == 0) // a reboot, or only a restart
				time.Sleep(time.Duration(i) * 730 * time.Millisecond)
				all[2].off.Store(false)
				routers[2] = all[2].start()

				time.Sleep(70 * time.Second)
				requirePrivate(t, routers...)
				requireNoFailure(t, routers...)
			}

			for _, m := range all {
				require.Zero(t, m.log.count("192.0.2."), m.log.text.String())
			}
		})
	}
}

func TestConnectionReturnsToThePrivateAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, b := c.add(1, 1, 1), c.add(2, 1, 2)
		ra, rb := a.start(b), b.start(a)
		time.Sleep(time.Second)

		c.Cut(host(1), host(2))
		time.Sleep(10 * time.Minute)
		require.Equal(t, b.public(), connected(ra)[name(2)])

		ended := a.log.count("connection ended")
		c.Heal(host(1), host(2))
		time.Sleep(maxLeavePublic + time.Minute)
		requirePrivate(t, ra, rb)
		requireNoFailure(t, ra, rb)
		require.Equal(t, ended+1, a.log.count("connection ended"))
	})
}

func TestPrivateAddressLeadsElsewhere(t *testing.T) {
	strangers := map[string]func(*Config){
		"another password": func(c *Config) { c.Password = []byte("other") },
		"no password":      func(c *Config) { c.Password = nil },
		"Weave Net":        func(c *Config) { c.NoDeltas = true },
		"same password":    func(*Config) {},
		"same nickname":    func(c *Config) { c.Nickname, c.Cluster = "node2", "green" },
	}
	for _, leadsTo := range []string{"nothing", "itself", "a member", "no daemon", "another password", "no password", "Weave Net", "same password", "same nickname"} {
		t.Run(leadsTo, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCloud(t)
				a, b := c.add(1, 1, 1), c.add(2, 2, 7)
				targets := []*machine{b}
				var stranger *running
				switch leadsTo {
				case "nothing":
				case "itself":
					b.private = a.private
				case "no daemon":
					c.add(3, 1, 7)
				case "a member":
					targets = append(targets, c.add(3, 1, 7))
					targets[1].start()
				default:
					config := c.add(3, 1, 7).config()
					strangers[leadsTo](&config)
					stranger = start(t, config)
				}
				b.start() // dials nobody
				synctest.Wait()

				config := a.config(targets...)
				config.Cluster = "blue"
				ra := start(t, config)
				for range 400 {
					time.Sleep(10 * time.Millisecond)
					for _, target := range ra.Status().Targets {
						require.False(t, target.Refused || target.Self, "%+v", target)
					}
				}
				require.Equal(t, b.public(), connected(ra)[name(2)])
				require.Equal(t, 1+len(targets), ra.ExpectedPeers())

				time.Sleep(10 * time.Minute)
				requireNoFailure(t, ra)
				require.Len(t, ra.Peers(), 1+len(targets))
				if stranger != nil {
					require.Len(t, stranger.Peers(), 1)
				}

				a.dials.Store(0)
				terminations := ra.Status().Terminations
				time.Sleep(time.Hour)
				require.LessOrEqual(t, a.dials.Load(), int64(13))
				require.Equal(t, terminations, ra.Status().Terminations)
			})
		})
	}
}

// A host behind NAT dials out. Its private address leads to a stranger, whose refusal then means nothing.
func TestHostThatOnlyDialsOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, hub, hidden := c.add(1, 1, 1), c.add(2, 2, 2), c.add(3, 3, 7)
		a.closed.Store(true)
		hidden.closed.Store(true)
		stranger := c.add(4, 1, 7).config()
		stranger.Password = []byte("other")
		start(t, stranger)
		hub.start()

		config := a.config(hub)
		config.Targets = append(config.Targets, "node3@172.16.0.7")
		ra := start(t, config)
		time.Sleep(time.Minute)
		require.ErrorIs(t, ra.Status().Targets[1].Err, ErrPassword)

		hidden.start(hub)
		time.Sleep(time.Minute)
		require.Len(t, ra.Peers(), 3)
		target := ra.Status().Targets[1]
		require.Equal(t, "node3", target.Nickname)
		require.NotErrorIs(t, target.Err, ErrPassword)
		require.False(t, target.Refused)
	})
}

// While a host in another network is down, its private address is dialled again and again.
func TestStrangerDuringOutage(t *testing.T) {
	for _, password := range []string{"same", "other"} {
		t.Run(password, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCloud(t)
				a, b := c.add(1, 1, 1), c.add(2, 2, 7)
				rb := b.start()
				ra := start(t, admittingWeaveNet(a.config(b)))
				time.Sleep(time.Minute)
				require.Equal(t, b.public(), connected(ra)[name(2)])

				// With the same password and nickname, a legacy handshake would succeed.
				stranger := c.add(3, 1, 7).config()
				stranger.Nickname = b.nickname()
				if password == "other" {
					stranger.Password = []byte(password)
				} else {
					stranger.NoDeltas = true
				}
				rb.stop()
				start(t, stranger)

				time.Sleep(20 * time.Minute)
				require.Len(t, ra.Peers(), 1)
				require.Error(t, ra.Status().Targets[0].Err)
				require.NotErrorIs(t, ra.Status().Targets[0].Err, ErrPassword)
			})
		})
	}
}

func TestWrongPasswordAtThePublicAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, b := c.add(1, 1, 1), c.add(2, 2, 2)
		config := b.config()
		config.Password = []byte("other")
		start(t, config)

		ra := a.start(b)
		time.Sleep(5 * time.Second)
		require.Len(t, ra.Status().Targets, 1)
		require.ErrorIs(t, ra.Status().Targets[0].Err, ErrPassword)
		require.Contains(t, ra.Status().Targets[0].Reason, "at 192.0.2.2:6783")
	})
}

// A cloud gives the public address of a deleted host to a stranger, who knows only the weaker handshakes.
func TestPublicAddressGetsOnlyThePAKE(t *testing.T) {
	for _, how := range []string{"target", "former target", "discovered", "restart", "password removed"} {
		for _, weaker := range []Security{SecurityLegacy, SecurityNone} {
			t.Run(how+"/"+string(weaker), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCloud(t)
					a, b, hub := c.add(1, 1, 1), c.add(2, 2, 2), c.add(3, 3, 3)
					config := a.config(b)
					config.MinSecurity = SecurityNone
					rb := b.start()
					if how == "discovered" {
						config.Targets = []string{hub.target()}
						hub.start(b)
					}
					ra := start(t, config)
					time.Sleep(2 * time.Minute)
					require.Equal(t, b.public(), connected(ra)[name(2)])

					var state []byte
					switch how {
					case "former target":
						require.NoError(t, ra.Connect(true))
					case "discovered": // the hub still lists the address, because it has not noticed the loss
						c.Cut(hub.public(), host(2))
					case "restart", "password removed":
						state = ra.addressBook()
						ra.stop()
					}
					rb.stop()

					var handshakes atomic.Int64
					stranger := b.config()
					stranger.Name = name(9)
					stranger.NoDeltas = true
					stranger.Admit = func(Peer, netip.AddrPort) error { handshakes.Add(1); return errNotBlue }
					if weaker == SecurityNone {
						stranger.Password = nil
					}
					rs := start(t, stranger)

					switch how {
					case "restart":
						start(t, withRecord(config, record.AddressBook, state))
					case "password removed":
						config.Password = nil
						start(t, config)
					}
					time.Sleep(20 * time.Minute)
					require.Zero(t, handshakes.Load())
					require.Equal(t, how == "password removed", len(rs.Status().Ended) == 0)
				})
			})
		}
	}
}

func TestWeaveNetPeerAtThePrivateAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, b := c.add(1, 1, 1), c.add(2, 1, 2)
		older := b.config()
		older.NoDeltas = true
		ra := start(t, admittingWeaveNet(a.config(b)))
		time.Sleep(time.Minute)

		rb := start(t, older)
		time.Sleep(time.Minute)
		requirePrivate(t, ra, rb)
		require.Zero(t, a.log.count("peer refused"))
	})
}

// Three sites use the same addresses, and only one host of each accepts connections from outside.
func TestSitesWithALeaf(t *testing.T) {
	labtest.Heavy(t)
	for _, fullMesh := range []int{0, 6} {
		synctest.Test(t, func(t *testing.T) {
			c := newCloud(t)
			var all []*machine
			for i := range 12 {
				m := c.add(1+i, i/4, 1+i%4)
				m.closed.Store(i%4 != 0)
				all = append(all, m)
			}

			var routers []*running
			for _, m := range all {
				config := m.config(all...)
				config.FullMesh = fullMesh
				routers = append(routers, start(t, config))
			}
			laptop := c.add(20, 9, 1)
			laptop.closed.Store(true)
			config := laptop.config(all[:8]...)
			config.Leaf = true
			leaf := start(t, config)

			time.Sleep(2 * time.Minute)
			require.True(t, knows(13, append(routers, leaf)...)())
			require.Len(t, connected(leaf), 2)
			for i, r := range routers {
				for j, m := range all {
					if addr, ok := connected(r)[name(m.number)]; ok {
						require.Equal(t, i/4 == j/4, addr.IsPrivate(), "from %d to %d", i, j)
					}
				}
			}

			time.Sleep(10 * time.Minute)
			digest := leaf.topo.Digest()
			laptop.dials.Store(0)
			time.Sleep(20 * time.Minute)
			require.Equal(t, digest, leaf.topo.Digest(), "the topology has changed")
			require.Less(t, laptop.dials.Load(), int64(20))
		})
	}
}

// An upgrade changes the form of the targets. The stored state must still count as that of the same mesh.
func TestAddressBookSurvivesHostTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, b, gone := c.add(1, 1, 1), c.add(2, 1, 2), c.add(3, 1, 3)
		plain := a.config()
		plain.Targets = []string{gone.private.String()}
		ra, rgone := start(t, plain), gone.start()
		passive := b.config(gone)
		passive.NoDiscovery = true
		start(t, passive)
		time.Sleep(time.Minute)

		book := ra.addressBook()
		ra.stop()
		rgone.stop()
		ra = start(t, withRecord(a.config(gone), record.AddressBook, book))
		time.Sleep(time.Minute)
		require.Len(t, ra.Peers(), 2)
	})
}

func TestCheckHostTarget(t *testing.T) {
	for _, valid := range []string{"a@10.0.0.1", "A-1.b_c@10.0.0.1:7+192.0.2.1:8", "a@fd00::1+[2001:db8::1]:7"} {
		require.NoError(t, CheckTarget(valid))
	}
	for _, invalid := range []string{"a@", "@10.0.0.1", "a@name", "a@10.0.0.1+name", "a@10.0.0.1+", "a@+192.0.2.1", "a b@10.0.0.1", "10.0.0.1+192.0.2.1"} {
		require.Error(t, CheckTarget(invalid), invalid)
	}
}
