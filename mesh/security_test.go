package mesh

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

func ring(passwords ...string) (out [][]byte) {
	for _, p := range passwords {
		out = append(out, []byte(p))
	}
	return out
}

// connectPair starts an acceptor and a dialler, and gives them a second to connect.
func connectPair(t *testing.T, acceptor, dialler func(*Config)) (a, d *running) {
	n := meshtest.NewNetwork(time.Millisecond)
	ca, cd := inMemory(n, 1), inMemory(n, 2)
	cd.Targets = []string{host(1).String()}
	acceptor(&ca)
	dialler(&cd)
	a = start(t, ca)
	synctest.Wait()
	d = start(t, cd)
	time.Sleep(time.Second)
	return a, d
}

func secured(min Security, passwords ...string) func(*Config) {
	return func(c *Config) { c.MinSecurity, c.Passwords = min, ring(passwords...) }
}

func weaveNetPeer(passwords ...string) func(*Config) {
	return func(c *Config) { c.NoDeltas, c.Passwords = true, ring(passwords...) }
}

// admittingWeaveNet returns c with the level that Weave Net's handshake needs.
func admittingWeaveNet(c Config) Config {
	c.MinSecurity = SecurityLegacy
	return c
}

func identityOf(r *running) peer.Key { return peer.Key(r.cfg.IdentityKey.Public().(ed25519.PublicKey)) }

func onlyConn(t *testing.T, r *running) ConnStatus {
	t.Helper()
	st := r.Status()
	require.Len(t, st.Connections, 1, "%v", st.Ended)
	return st.Connections[0]
}

func TestHandshakeChoice(t *testing.T) {
	for name, tt := range map[string]struct {
		one, two func(*Config)
		want     Security
		err      error
	}{
		"same password":           {secured("", "a"), secured(SecurityPAKE, "a"), SecurityPAKE, nil},
		"last in both keyrings":   {secured("", "a", "b", "é"), secured("", "d", "e", "é", "d"), SecurityPAKE, nil},
		"nothing in common":       {secured(SecurityNone, "a", "b"), secured(SecurityNone, "c", "d"), "", ErrPassword},
		"Weave Net peer":          {secured(SecurityLegacy, "new", "old"), weaveNetPeer("old"), SecurityLegacy, nil},
		"no password refused":     {secured("", "a"), secured(""), "", ErrPassword},
		"no password admitted":    {secured(SecurityNone, "a"), weaveNetPeer(), SecurityNone, nil},
		"Weave Net peer encrypts": {secured(SecurityNone, "a"), weaveNetPeer("a"), SecurityLegacy, nil},
	} {
		t.Run(name, func(t *testing.T) {
			for _, ends := range [][2]func(*Config){{tt.one, tt.two}, {tt.two, tt.one}} {
				synctest.Test(t, func(t *testing.T) {
					a, d := connectPair(t, ends[0], ends[1])
					if tt.err != nil {
						require.Empty(t, a.Status().Connections)
						require.ErrorIs(t, a.Status().Ended[0].Err, tt.err)
						require.ErrorIs(t, d.Status().Targets[0].Err, tt.err)
						return
					}
					require.Equal(t, tt.want, onlyConn(t, a).Security)
					require.Equal(t, tt.want, onlyConn(t, d).Security)
					if tt.want == SecurityPAKE {
						require.Equal(t, identityOf(d), onlyConn(t, a).Identity)
						require.Equal(t, identityOf(a), onlyConn(t, d).Identity)
					}
				})
			}
		})
	}
}

// rewritten is a network that changes the version range in both headers of the connections it dials.
type rewritten struct {
	Network
	low, high byte
}

type rewrittenConn struct {
	net.Conn
	rewritten
	read, written int
}

func (n rewritten) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, from, to)
	return &rewrittenConn{Conn: c, rewritten: n}, err
}

func (c *rewrittenConn) rewrite(b []byte, offset *int) []byte {
	if *offset == 0 && len(b) >= 7 {
		b[5], b[6] = c.low, c.high
	}
	*offset += len(b)
	return b
}

func (c *rewrittenConn) Write(b []byte) (int, error) {
	return c.Conn.Write(c.rewrite(slices.Clone(b), &c.written))
}

func (c *rewrittenConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.rewrite(b[:n], &c.read)
	return n, err
}

func TestChangedHeaderFails(t *testing.T) {
	for versions, want := range map[[2]byte]error{{1, 1}: wire.ErrDowngrade, {1, 2}: wire.ErrDowngrade, {2, 3}: ErrPassword} {
		synctest.Test(t, func(t *testing.T) {
			configure := func(c *Config) {
				c.Password, c.Network = []byte("a"), rewritten{c.Network, versions[0], versions[1]}
				c.MinSecurity = SecurityLegacy
			}
			a, d := connectPair(t, configure, configure)
			require.Empty(t, a.Status().Connections, versions)
			require.Empty(t, d.Status().Connections, versions)
			require.ErrorIs(t, errors.Join(a.Status().Ended[0].Err, d.Status().Ended[0].Err), want, versions)
		})
	}
}

// secondDialFails is a network that counts its dials.
type secondDialFails struct {
	Network
	dials *atomic.Int32
}

func (n secondDialFails) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if n.dials.Add(1) == 2 {
		return nil, errors.New("busy")
	}
	return n.Network.Dial(ctx, from, to)
}

func TestRetrySkipsRefusedPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int32
		_, d := connectPair(t, secured("", "b"), func(c *Config) {
			c.Passwords, c.Network = ring("a", "b"), secondDialFails{c.Network, &dials}
		})
		time.Sleep(10 * time.Second)
		onlyConn(t, d)
		require.EqualValues(t, 3, dials.Load())
	})
}

func TestConnectionOutlivesPassword(t *testing.T) {
	type step struct {
		dialler   bool
		passwords [][]byte
	}
	for name, steps := range map[string][]step{
		"dialler first":     {{true, ring("new", "old")}, {false, ring("old", "new")}, {true, ring("new")}, {false, ring("new")}},
		"never promoted":    {{true, ring("old", "new")}, {false, ring("new")}},
		"replaced directly": {{true, ring("new")}, {false, ring("new")}},
		"added late":        {{true, ring("new")}, {false, ring("old", "new")}},
	} {
		// The pauses put each change before, within and after the exchange of the previous change.
		for _, pause := range []time.Duration{0, 1500 * time.Microsecond, 3500 * time.Microsecond, 5 * time.Second} {
			t.Run(fmt.Sprint(name, " ", pause), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					a, d := connectPair(t, secured("", "old"), secured("", "old"))
					since := onlyConn(t, a).Since
					for _, s := range steps {
						require.NoError(t, map[bool]*running{false: a, true: d}[s.dialler].SetPasswords(s.passwords...))
						time.Sleep(pause)
					}
					time.Sleep(3 * time.Minute) // heartbeats pass under the new keys
					require.Equal(t, since, onlyConn(t, a).Since)
					require.NotZero(t, onlyConn(t, a).Rekeys)
					require.Equal(t, onlyConn(t, a).Rekeys, onlyConn(t, d).Rekeys)
				})
			})
		}
	}
}

func TestRemovedPasswordEndsConnection(t *testing.T) {
	for _, lagging := range []func(*Config){secured("", "old"), weaveNetPeer("old")} {
		synctest.Test(t, func(t *testing.T) {
			a, d := connectPair(t, lagging, secured(SecurityLegacy, "old"))
			require.NoError(t, d.SetPasswords([]byte("new")))
			time.Sleep(rekeyTimeout + time.Second)
			require.Empty(t, a.Status().Connections)
			require.True(t, slices.ContainsFunc(d.Status().Ended, func(e EndedStatus) bool { return errors.Is(e.Err, ErrPassword) }))

			time.Sleep(20 * time.Minute) // the retry interval grows to minutes
			require.NoError(t, d.SetPasswords(ring("new", "old")...))
			time.Sleep(time.Second)
			onlyConn(t, d)
		})
	}
}

func TestTurningEncryptionOn(t *testing.T) {
	for _, acceptorFirst := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			first, second := connectPair(t, secured(SecurityNone), secured(SecurityNone))
			if !acceptorFirst {
				first, second = second, first
			}
			require.NoError(t, first.SetPasswords([]byte("a")))
			time.Sleep(2 * rekeyTimeout)
			require.Equal(t, SecurityNone, onlyConn(t, first).Security)

			require.NoError(t, second.SetPasswords([]byte("a")))
			time.Sleep(100 * time.Millisecond)
			require.Equal(t, SecurityPAKE, onlyConn(t, first).Security)
			time.Sleep(5 * time.Second)
			since := onlyConn(t, first).Since
			require.NoError(t, first.SetMinSecurity(SecurityPAKE))
			time.Sleep(2 * rekeyTimeout)
			require.Equal(t, SecurityPAKE, onlyConn(t, second).Security)
			require.Equal(t, since, onlyConn(t, first).Since)
		})
	}
}

func TestRaisedMinimumEndsConnection(t *testing.T) {
	for _, weak := range []func(*Config){weaveNetPeer(), weaveNetPeer("a")} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := connectPair(t, secured(SecurityNone, "a"), weak)
			onlyConn(t, a)
			require.NoError(t, a.SetMinSecurity(SecurityPAKE))
			time.Sleep(rekeyTimeout + time.Second)
			require.Empty(t, a.Status().Connections)
		})
	}
}

func TestRevokedPeerIsRefused(t *testing.T) {
	for _, byName := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, d := connectPair(t, secured("", "a"), secured("", "a"))
			id := peer.Identity{Name: name(2)}
			if !byName {
				id = peer.Identity{Name: name(9), Key: identityOf(d)}
			}
			a.SetRevoked([]peer.Identity{id})
			for range 60 {
				time.Sleep(time.Second)
				require.Empty(t, a.Status().Connections)
			}
			require.ErrorIs(t, a.Status().Ended[0].Err, ErrRevoked)
			a.SetRevoked(nil)
			time.Sleep(31 * time.Second)
			onlyConn(t, a)
		})
	}
}

func TestInvalidKeyrings(t *testing.T) {
	for want, c := range map[string]Config{
		"password 2 is empty":    {Passwords: ring("a", "")},
		"more than 8 passwords":  {Passwords: ring("1", "2", "3", "4", "5", "6", "7", "8", "9")},
		"requires a password":    {MinSecurity: SecurityPAKE},
		"unknown security level": {MinSecurity: "high"},
		"IdentityKey has 3":      {IdentityKey: []byte("key"), Plaintext: true},
	} {
		c.Name = 1
		_, err := New(c)
		require.ErrorContains(t, err, want)
	}
	r, err := New(Config{Name: 1, Password: []byte("a"), Passwords: ring("b", "a")})
	require.NoError(t, err)
	require.ErrorContains(t, r.SetPasswords(), "cannot remove all passwords")
	require.Equal(t, ring("a", "b"), r.Passwords())
}

// In version 1 the features are unencrypted, so anyone can claim the name of a connected peer.
func TestVersion1NeedsProofOfPassword(t *testing.T) {
	for _, claimed := range []int{2, 3} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			ca, cb := inMemory(n, 1), inMemory(n, 2, 1)
			ca.Passwords, cb.Passwords = ring("secret"), ring("secret")
			a, b := start(t, admittingWeaveNet(ca)), start(t, cb)
			time.Sleep(10 * time.Second)
			before := onlyConn(t, a)

			conn := &featuresOnly{Conn: dialRouter(t, n, 3)}
			h := wire.Handshake{
				Self: wire.Features{Name: name(claimed), UID: uidOf(claimed), ConnID: 1}, MinVersion: 1, MaxVersion: 1, Outbound: true, Password: []byte("guess"),
			}
			done := make(chan error, 1)
			go func() { _, err := h.Run(conn, conn); done <- err }()
			time.Sleep(5 * time.Second)
			require.Equal(t, before.Since, onlyConn(t, a).Since)
			require.Len(t, a.Members(), 2)
			require.Empty(t, done, "the acceptor sent a message against which passwords can be tested")
			_ = conn.Close()
			require.Error(t, <-done)
			a.stop()
			b.stop()
		})
	}
}

// featuresOnly drops everything after the header and the features of a handshake.
type featuresOnly struct {
	net.Conn
	writes int
}

func (c *featuresOnly) Write(b []byte) (int, error) {
	if c.writes++; c.writes > 2 {
		return len(b), nil
	}
	return c.Conn.Write(b)
}
