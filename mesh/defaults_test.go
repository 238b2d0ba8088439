package mesh

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
)

// legacyGreeting is what Weave Net sends first if it has a password: the header, the encryption flag and
// a public key. None of them depends on the password.
var legacyGreeting = "weave\x01\x02" + "\x01" + "\x09" + strings.Repeat("\x00", 31)

// An unset environment variable gives an empty password, which must not open the mesh.
func TestRouterRefusesEmptyPassword(t *testing.T) {
	inMemoryHost := meshtest.NewNetwork(0).Host(host(1))

	for what, tt := range map[string]struct {
		config Config
		want   string // empty if New succeeds
	}{
		"no password":         {Config{}, "set Config.Plaintext"},
		"empty password":      {Config{Password: []byte("")}, "set Config.Plaintext"},
		"legacy":              {Config{MinSecurity: SecurityLegacy}, "set Config.Plaintext"},
		"custom network":      {Config{Network: tcpNetwork{}}, "set Config.Plaintext"},
		"contradiction":       {Config{Password: []byte("a"), Plaintext: true}, "are both set"},
		"plaintext with PAKE": {Config{Plaintext: true, MinSecurity: SecurityPAKE}, "requires a password"},
		"password":            {Config{Password: []byte("a")}, ""},
		"further password":    {Config{Passwords: ring("a")}, ""},
		"plaintext":           {Config{Plaintext: true}, ""},
		"none":                {Config{MinSecurity: SecurityNone}, ""},
		"meshtest":            {Config{Network: inMemoryHost}, ""},
	} {
		tt.config.Name = 1
		tt.config.Listen = netip.MustParseAddrPort("[::]:6783") // New opens no socket

		_, err := New(tt.config)
		if tt.want == "" {
			require.NoError(t, err, what)
		} else {
			require.ErrorContains(t, err, tt.want, what)
		}
	}
}

func TestRouterRefusesPlaceholder(t *testing.T) {
	const placeholder = "${WEAVE_PASSWORD}"

	for _, c := range []Config{
		{Name: 1, Password: []byte(placeholder)},
		{Name: 1, Password: []byte("a"), Passwords: ring(placeholder)},
	} {
		_, err := New(c)
		require.ErrorContains(t, err, "AllowWeakPassword")
		require.NotContains(t, err.Error(), placeholder)

		c.AllowWeakPassword = true
		r, err := New(c)
		require.NoError(t, err)
		require.NoError(t, r.SetPasswords(ring("b", placeholder)...), "a rotation still needs the old password")
	}

	r, err := New(Config{Name: 1, Password: []byte("a")})
	require.NoError(t, err)
	require.ErrorContains(t, r.SetPasswords(ring("b", placeholder)...), "placeholder")
	require.Equal(t, ring("a"), r.Passwords())
}

// connectEitherWay runs a test twice: once the router dials the other peer, and once it accepts.
func connectEitherWay(t *testing.T, router, other func(*Config), test func(t *testing.T, r *running)) {
	t.Run("dials", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			_, r := connectPair(t, other, router)
			test(t, r)
		})
	})
	t.Run("accepts", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r, _ := connectPair(t, router, other)
			test(t, r)
		})
	})
}

func TestRouterRefusesLegacyHandshakeByDefault(t *testing.T) {
	for what, tt := range map[string]struct {
		level Security
		other func(*Config)
		want  error
	}{
		"Weave Net":                    {"", weaveNetPeer("a"), ErrNoPAKE},
		"Weave Net, another password":  {"", weaveNetPeer("b"), ErrNoPAKE},
		"Weave Net without a password": {"", weaveNetPeer(), ErrNoPassword},
		"no password":                  {"", secured(""), ErrNoPassword},
		"Weave Net admitted":           {SecurityLegacy, weaveNetPeer("a"), nil},
	} {
		t.Run(what, func(t *testing.T) {
			connectEitherWay(t, secured(tt.level, "a"), tt.other, func(t *testing.T, r *running) {
				if tt.want == nil {
					require.Equal(t, SecurityLegacy, onlyConn(t, r).Security)
					return
				}

				require.Len(t, r.Members(), 1)
				require.ErrorIs(t, r.Status().Ended[0].Err, tt.want)
			})
		})
	}
}

// A program that follows the guide may wait without a deadline, so it must learn of the refusal.
func TestWaitSyncReportsWeaveNet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := connectPair(t, weaveNetPeer("a"), secured("", "a"))

		began := time.Now()
		require.ErrorIs(t, r.WaitSync(within(t, time.Minute)), ErrNoPAKE)
		require.Zero(t, time.Since(began))
	})
}

// The router admits Weave Net, though not at a public address. The private address may still come up.
func TestWaitSyncOutlastsWeaveNetAtPublicAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCloud(t)
		a, b := c.add(1, 1, 1), c.add(2, 2, 2)
		start(t, old(b.config()))
		r := start(t, admittingWeaveNet(a.config(b)))

		began := time.Now()
		require.ErrorIs(t, r.WaitSync(within(t, time.Minute)), ErrNoPAKE)
		require.Equal(t, time.Minute, time.Since(began))
	})
}

// meetLegacyPeer starts a router with the default level, and returns a legacy peer's end of a connection to it.
func meetLegacyPeer(t *testing.T, routerDials bool) (*running, net.Conn) {
	n := meshtest.NewNetwork(time.Millisecond)
	c := inMemory(n, 1)
	c.Password = []byte("a")

	if !routerDials {
		r := start(t, c)
		synctest.Wait()
		return r, dialRouter(t, n, 2)
	}

	l, err := n.Host(host(2)).Listen(t.Context(), netip.AddrPort{})
	require.NoError(t, err)
	defer l.Close()

	c.Targets = []string{host(2).String()}
	r := start(t, c)
	conn, err := l.Accept()
	require.NoError(t, err)
	return r, conn
}

// The first encrypted message of the legacy handshake allows offline guessing, so the router must stop before it.
func TestLegacyPeerGetsNothingToGuessFrom(t *testing.T) {
	for _, routerDials := range []bool{false, true} {
		for greeting, want := range map[string]int{
			legacyGreeting:  len(legacyGreeting),
			"weave\x01\x01": len("weave\x02\x03"),
		} {
			synctest.Test(t, func(t *testing.T) {
				r, conn := meetLegacyPeer(t, routerDials)
				defer conn.Close()

				_, err := io.WriteString(conn, greeting)
				require.NoError(t, err)
				got, _ := io.ReadAll(conn)
				require.Len(t, got, want, "the router dials: %t", routerDials)

				synctest.Wait()
				require.ErrorIs(t, r.Status().Ended[0].Err, ErrNoPAKE)
			})
		}
	}
}

// A relay that removes the PAKE from both headers prevents the connection, but gets no weaker handshake.
func TestDefaultCannotBeDowngraded(t *testing.T) {
	for _, versions := range [][2]byte{{1, 1}, {1, 2}, {2, 2}} {
		relayed := func(level Security) func(*Config) {
			return func(c *Config) {
				secured(level, "a")(c)
				c.Network = rewritten{c.Network, versions[0], versions[1]}
			}
		}

		for _, other := range []Security{"", SecurityLegacy} {
			connectEitherWay(t, relayed(""), relayed(other), func(t *testing.T, r *running) {
				st := r.Status()
				require.Empty(t, st.Connections)
				require.ErrorIs(t, st.Ended[0].Err, ErrNoPAKE, "versions %v, other end %q", versions, other)
			})
		}
	}
}
