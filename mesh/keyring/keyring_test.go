package keyring

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

func keyOf(seed byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
}

var operatorKey = keyOf(200)

// A host is a peer whose passwords and state survive restarts.
type host struct {
	*mesh.Router
	manager *Manager
	stop    func()

	id        peer.Identity
	key       ed25519.PrivateKey
	passwords [][]byte
	state     []byte
	configure func(*Config)
}

func (h *host) SetPasswords(passwords ...[]byte) error {
	h.passwords = passwords
	return h.Router.SetPasswords(passwords...)
}

// Load and Save make a host the store of its manager.
func (h *host) Load(record.Key) ([]byte, error) { return h.state, nil }

func (h *host) Save(_ record.Key, data []byte) error {
	h.state = data
	return nil
}

// saveFunc is an empty store that passes all writes to a function.
type saveFunc func([]byte) error

func (saveFunc) Load(record.Key) ([]byte, error)        { return nil, nil }
func (f saveFunc) Save(_ record.Key, data []byte) error { return f(data) }

func (h *host) addr() netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(h.id.Name)}) }

type cluster struct {
	t     *testing.T
	net   *meshtest.Network
	hosts []*host
}

func newCluster(t *testing.T, size int) *cluster {
	c := &cluster{t: t, net: meshtest.NewNetwork(time.Millisecond)}
	for range size {
		c.start(c.add())
	}
	time.Sleep(10 * time.Second)
	return c
}

func (c *cluster) add() *host {
	n := byte(len(c.hosts) + 1)
	h := &host{id: peer.Identity{Name: peer.Name(n), Key: publicKey(keyOf(n))}, key: keyOf(n), passwords: [][]byte{[]byte("old")}}
	c.hosts = append(c.hosts, h)
	return h
}

func (c *cluster) start(h *host) {
	var err error
	h.Router, err = mesh.New(mesh.Config{
		Name: h.id.Name, Passwords: h.passwords, IdentityKey: h.key, Targets: []string{"10.0.0.1", "10.0.0.2"},
		Listen: netip.AddrPortFrom(h.addr(), mesh.DefaultPort), Network: c.net.Host(h.addr()),
	})
	require.NoError(c.t, err)
	config := Config{
		Router: h, Operator: publicKey(operatorKey), Store: h,
	}
	if h.configure != nil {
		h.configure(&config)
	}
	h.manager, err = New(config)
	require.NoError(c.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = h.Router.Run(ctx) })
	running.Go(func() { _ = h.manager.Run(ctx) })
	h.stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(h.stop)
	synctest.Wait()
}

func (c *cluster) operator() Operator { return Operator{Key: operatorKey, Cluster: c.hosts[0].manager} }

func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}

func identities(hosts []*host) (list []peer.Identity) {
	for _, h := range hosts {
		list = append(list, h.id)
	}
	return list
}

func requireRing(t *testing.T, want string, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		require.Equal(t, want, string(bytes.Join(h.Passwords(), []byte(" "))), h.id.Name)
	}
}

func requireMembers(t *testing.T, want int, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		require.Len(t, h.Members(), want, h.id.Name)
	}
}

func TestRevocationPersistsAndCanBeUndone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 6)
		revoked, offline := c.hosts[5], c.hosts[4]
		offline.stop()
		require.NoError(t, c.operator().Revoke(c.within(5*time.Second), revoked.id))
		require.Empty(t, revoked.Status().Connections)

		c.start(offline)
		time.Sleep(10 * time.Second)
		for _, h := range c.hosts {
			h.stop()
		}
		// With only one other peer running, the revocation can come only from that peer's own state.
		for _, h := range c.hosts[:5] {
			revoked.state = nil
			c.start(h)
			c.start(revoked)
			require.NoError(t, revoked.Connect(true, h.addr().String()))
			time.Sleep(5 * time.Second)
			requireMembers(t, 1, h, revoked)
			require.ErrorIs(t, h.Status().Ended[0].Err, mesh.ErrRevoked)
			h.stop()
			revoked.stop()
		}
		for _, h := range c.hosts {
			c.start(h)
		}
		time.Sleep(10 * time.Second)
		requireMembers(t, 5, c.hosts[:5]...)

		replay := c.hosts[0].manager.orders[revoked.id.Name].raw
		require.NoError(t, c.operator().Restore(c.within(5*time.Second), revoked.id.Name))
		require.NoError(t, c.hosts[2].manager.Submit(t.Context(), replay))
		time.Sleep(time.Minute)
		requireMembers(t, 6, c.hosts...)
	})
}

func TestWrongOperatorKeyKeepsTheRevocations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		h, stolen, other := c.hosts[0], c.hosts[1], c.hosts[2]
		require.NoError(t, c.operator().Revoke(c.within(10*time.Second), stolen.id))
		stolen.stop()
		other.stop()

		// The host runs with the key of another cluster, and stores an order of that operator.
		wrongKey := keyOf(201)
		h.stop()
		h.configure = func(config *Config) { config.Operator = publicKey(wrongKey) }
		c.start(h)
		require.NoError(t, Operator{Key: wrongKey, Cluster: h.manager}.Revoke(c.within(10*time.Second), other.id))

		h.stop()
		h.configure = nil
		c.start(h)
		c.start(stolen)
		time.Sleep(time.Minute)
		requireMembers(t, 1, h)
	})
}

func TestOmittedOperatorKeyKeepsTheRevocationsInForce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		h, stolen := c.hosts[0], c.hosts[1]
		require.NoError(t, c.operator().Revoke(c.within(10*time.Second), stolen.id))

		h.configure = func(config *Config) { config.Operator = peer.Key{} }
		for range 2 {
			h.stop()
			stolen.stop()
			c.start(h)
			c.start(stolen)

			time.Sleep(time.Minute)
			requireMembers(t, 1, h)
		}
		require.ErrorIs(t, h.manager.Submit(t.Context(), nil), errNoOperator)
	})
}

func TestRotationExcludesUnconfirmedPeer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 5)
		trusted, other := c.hosts[:4], c.hosts[4]
		require.NoError(t, c.operator().Rotate(c.within(time.Minute), []byte("new"), identities(trusted)))
		requireRing(t, "new", trusted...)
		requireRing(t, "old", other)
		time.Sleep(40 * time.Second)
		requireMembers(t, 4, trusted...)
		requireMembers(t, 1, other)

		// The last step is still being gossiped. It must not undo a later change, even after a restart.
		require.NoError(t, trusted[3].SetPasswords([]byte("new"), []byte("newer")))
		trusted[3].stop()
		c.start(trusted[3])
		time.Sleep(time.Minute)
		require.NotNil(t, receiver{trusted[3].manager}.State())
		requireRing(t, "new newer", trusted[3])
	})
}

func TestRotationWaitsForOfflinePeer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		late := c.hosts[2]
		late.stop()
		err := c.operator().Rotate(c.within(10*time.Second), []byte("new"), identities(c.hosts))
		require.ErrorContains(t, err, "add: context deadline exceeded while waiting for 00:00:00:00:00:03")
		requireRing(t, "old new", c.hosts[:2]...)

		expired := c.hosts[0].manager.orders[rotation].raw
		time.Sleep(rotationLifetime)
		c.start(late)
		require.NoError(t, late.manager.Submit(t.Context(), expired))
		time.Sleep(10 * time.Second)
		requireRing(t, "old", late)
		requireMembers(t, 3, c.hosts...)

		require.NoError(t, c.operator().Rotate(c.within(time.Minute), []byte("new"), identities(c.hosts)))
		requireRing(t, "new", c.hosts...)
	})
}

func TestRotationWaitsForPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4)
		between := func(f func(a, b netip.Addr)) {
			for _, a := range c.hosts[:2] {
				for _, b := range c.hosts[2:] {
					f(a.addr(), b.addr())
				}
			}
		}
		operator, cut := c.operator(), false
		operator.Progress = func(step string, lagging []Peer) {
			if step == "add" && len(lagging) == 0 && !cut {
				cut = true
				between(c.net.Cut)
				time.AfterFunc(3*time.Minute, func() {
					requireRing(t, "new old", c.hosts[:2]...)
					requireRing(t, "old new", c.hosts[2:]...)
					between(c.net.Heal)
				})
			}
		}
		require.NoError(t, operator.Rotate(c.within(10*time.Minute), []byte("new"), identities(c.hosts)))
		require.True(t, cut)
		time.Sleep(time.Minute)
		requireRing(t, "new", c.hosts...)
		requireMembers(t, 4, c.hosts...)
	})
}

func TestRefusedOrders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		readOnly, keyless := c.add(), c.add()
		readOnly.configure = func(c *Config) { c.CheckStorage = func() error { return errors.New("read-only file system") } }
		keyless.configure = func(c *Config) { c.Operator = peer.Key{} }
		c.start(readOnly)
		c.start(keyless)
		time.Sleep(10 * time.Second)
		ctx := c.within(time.Minute)

		require.ErrorIs(t, Operator{Key: keyOf(2), Cluster: c.hosts[1].manager}.Revoke(ctx, c.hosts[0].id), errSignature)
		require.ErrorIs(t, Operator{Key: operatorKey, Cluster: keyless.manager}.Revoke(ctx, c.hosts[0].id), errNoOperator)
		require.ErrorContains(t, c.operator().Revoke(ctx, c.hosts[0].id), "cannot revoke itself")
		unsigned := &order{kind: kindRevoke, serial: 1, target: c.hosts[0].id}
		unsigned.raw = unsigned.sign(keyOf(2))
		c.hosts[1].manager.sender.Broadcast(orders{1: unsigned})
		time.Sleep(5 * time.Second)
		requireMembers(t, 5, c.hosts...)

		require.NoError(t, c.operator().Revoke(ctx, c.hosts[2].id))
		recipients := identities(c.hosts[1:])
		recipients[0].Key = publicKey(keyOf(99))
		err := c.operator().Rotate(ctx, []byte("new"), recipients)
		for _, want := range []string{
			":01 is not among", "not the confirmed key", ":03 is revoked", ":04 cannot store a password: read-only", ":05 does not have this operator key",
		} {
			require.ErrorContains(t, err, want)
		}
		requireRing(t, "old", c.hosts...)
	})
}

func TestSurveyFingerprints(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		require.NoError(t, c.hosts[0].SetPasswords([]byte("old"), []byte("new")))
		require.NoError(t, c.hosts[1].SetPasswords([]byte("new"), []byte("other"), []byte("old")))
		s, err := c.hosts[0].manager.Survey(t.Context())
		require.NoError(t, err)
		old, next := s.Peers[0].Passwords[0], s.Peers[0].Passwords[1]
		require.NotEqual(t, old, next)
		require.Equal(t, []string{next, "?", old}, s.Peers[1].Passwords)
		require.Equal(t, []string{old}, s.Peers[2].Passwords)
		require.Equal(t, c.hosts[2].id, s.Peers[2].Identity)
		require.NotEqual(t, old, c.hosts[2].manager.fingerprint([]byte("old")), "a fingerprint depends on a secret")

		for range comparisonBurst {
			s, err = c.hosts[0].manager.Survey(t.Context())
			require.NoError(t, err)
		}
		require.Equal(t, []string{"?"}, s.Peers[2].Passwords, "guesses are limited")
		require.Contains(t, s.Peers[2].Problem, "asked too often")
	})
}

func TestSeal(t *testing.T) {
	to := peer.Identity{Name: 1, Key: publicKey(keyOf(1))}
	for _, password := range []string{"a", "ends in padding\x80\x00", string(make([]byte, padTo))} {
		sealed, err := seal([]byte(password), to, 7)
		require.NoError(t, err)
		opened, err := unseal(sealed, keyOf(1), 1, 7)
		require.NoError(t, err)
		require.Equal(t, password, string(opened))
		_, err = unseal(sealed, keyOf(2), 1, 7)
		require.ErrorIs(t, err, errNotRecipient)
	}
	_, err := seal([]byte("a"), peer.Identity{Name: 1}, 7)
	require.ErrorContains(t, err, "invalid identity key")
}

func FuzzOrder(f *testing.F) {
	for _, o := range []*order{
		{kind: kindRevoke, serial: 1, target: peer.Identity{Name: 1}},
		{kind: kindAdd, serial: 2, sealed: map[peer.Name][]byte{1: {1, 2}, 2: {}}},
	} {
		f.Add(o.sign(operatorKey)[ed25519.SignatureSize:])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		_, err := parseOrder(body, publicKey(operatorKey))
		require.Error(t, err)
		signature := ed25519.Sign(operatorKey, append([]byte(signaturePrefix), body...))
		if o, err := parseOrder(append(signature, body...), publicKey(operatorKey)); err == nil {
			again, err := parseOrder(o.sign(operatorKey), publicKey(operatorKey))
			require.NoError(t, err)
			again.raw = o.raw
			require.Equal(t, o, again)
			_, _ = unseal(o.sealed[1], keyOf(1), 1, o.serial)
		}
	})
}

func FuzzReport(f *testing.F) {
	seed, _ := json.Marshal(report{Peer: Peer{Identity: peer.Identity{Name: 1, Key: publicKey(keyOf(1))}}, Count: 1})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		resp := response{data, ed25519.Sign(keyOf(1), signedReport(1, "nonce", data))}
		if r, err := resp.verify(1, request{Nonce: "nonce"}); err == nil {
			require.Empty(t, r.Answers)
		}
		_, err := resp.verify(1, request{Nonce: "other"})
		require.Error(t, err)
	})
}

func TestIdleHostsCompareDigestsOfOrders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		revoke := func(name peer.Name) []byte {
			o := order{kind: kindRevoke, serial: 1, target: peer.Identity{Name: name, Key: publicKey(keyOf(byte(name)))}}
			return o.sign(operatorKey)
		}
		received := func() (bytes uint64) {
			for _, channel := range c.hosts[1].Status().Channels {
				if channel.Name == ordersChannel {
					bytes = channel.ReceivedBytes
				}
			}
			return bytes
		}

		// These orders are not broadcast, so only anti-entropy can deliver them.
		for _, name := range []peer.Name{8, 9} {
			_, _, err := c.hosts[0].manager.receive(revoke(name))
			require.NoError(t, err)
			time.Sleep(time.Minute)
		}
		require.Len(t, receiver{c.hosts[1].manager}.State(), 2)

		before := received()
		time.Sleep(2 * time.Minute)
		require.Less(t, received()-before, uint64(len(revoke(8))))
	})
}

func TestSurveySelfAsksNoPeer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		all, err := c.hosts[1].manager.Survey(t.Context())
		require.NoError(t, err)

		began := time.Now()
		own, err := c.hosts[1].manager.SurveySelf(t.Context())
		require.NoError(t, err)
		require.Equal(t, Survey{Self: all.Self, Peers: all.Peers[1:2], Revoked: all.Revoked}, own)
		require.Zero(t, time.Since(began), "a call to another peer takes simulated time")
	})
}
