package install

import (
	"bytes"
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// startNeighbour runs a router on loopback, and returns its address. Without credentials, nothing
// listens at that address.
func startNeighbour(t *testing.T, c *Credentials) netip.AddrPort {
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	require.NoError(t, err)
	addr := netip.MustParseAddrPort(listener.Addr().String())
	if c == nil {
		require.NoError(t, listener.Close())
		return addr
	}

	config := mesh.Config{Name: peer.Random(), Listener: listener, MinSecurity: c.MinSecurity, Plaintext: len(c.Passwords) == 0}
	if len(c.Passwords) > 0 {
		config.Password = c.Passwords[0]
		config.Passwords = c.Passwords[1:]
	}
	router, err := mesh.New(config)
	require.NoError(t, err)

	var running sync.WaitGroup
	running.Go(func() { _ = router.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return addr
}

func TestCheckCredentials(t *testing.T) {
	with := func(passwords string, least mesh.Security) *Credentials {
		return &Credentials{Passwords: bytes.Fields([]byte(passwords)), MinSecurity: least}
	}
	var (
		a         = with("a", mesh.SecurityPAKE)
		b         = with("b", mesh.SecurityPAKE)
		both      = with("a b", mesh.SecurityPAKE)
		optionalA = with("a", mesh.SecurityNone)
		optionalB = with("b", mesh.SecurityNone)
		plain     = with("", "")
		behindNAT *Credentials
	)
	type hosts = []*Credentials

	for name, c := range map[string]struct {
		old, next  *Credentials
		neighbours hosts
		refusal    string
	}{
		"alone":                      {a, b, nil, ""},
		"unchanged":                  {a, a, hosts{behindNAT}, ""},
		"rotation begins":            {a, both, hosts{behindNAT}, ""},
		"rotation ends":              {both, b, hosts{behindNAT}, ""},
		"encryption on, first step":  {plain, optionalA, hosts{behindNAT}, ""},
		"encryption off, last step":  {optionalA, plain, hosts{behindNAT}, ""},
		"neighbours are rotating":    {a, b, hosts{both, behindNAT}, ""},
		"last host to encrypt":       {plain, a, hosts{optionalA}, ""},
		"neighbours admit plaintext": {a, plain, hosts{optionalA}, ""},

		"new password":              {a, b, hosts{a}, "share no password"},
		"new optional password":     {optionalA, optionalB, hosts{optionalA}, "share no password"},
		"one neighbour is rotating": {a, b, hosts{both, a}, "share no password"},
		"nobody can be asked":       {a, b, hosts{behindNAT}, "share no password"},
		"encryption on at once":     {plain, a, hosts{optionalA, plain}, "require a password"},
		"encryption off at once":    {a, plain, hosts{optionalA, a}, "lack the password"},
	} {
		t.Run(name, func(t *testing.T) {
			var r api.Report
			for _, n := range c.neighbours {
				r.Router.Connections = append(r.Router.Connections, mesh.ConnStatus{Address: startNeighbour(t, n), Outbound: true})
			}

			err := CheckCredentials(t.Context(), r, *c.old, *c.next)
			if c.refusal == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.refusal)
			}
		})
	}

	t.Run("inbound connection", func(t *testing.T) {
		var r api.Report
		r.Router.Listen = startNeighbour(t, both)
		r.Router.Connections = []mesh.ConnStatus{{Address: startNeighbour(t, nil)}}
		require.NoError(t, CheckCredentials(t.Context(), r, *a, *b))
	})
}

func TestCheckMove(t *testing.T) {
	up := startNeighbour(t, &Credentials{}).String()
	down := startNeighbour(t, nil).String()

	check := func(from, to string, peers ...string) error {
		r := reportWith(working)
		r.Router.Listen = netip.MustParseAddrPort(from)
		return CheckMove(t.Context(), r, netip.MustParseAddrPort(to), peers, Credentials{})
	}

	require.ErrorContains(t, check("192.0.2.1:6783", "192.0.2.11:6783", down), "leave the address")
	require.ErrorContains(t, check("[::]:6783", "[::]:7000", down), "leave the address")

	require.NoError(t, check("192.0.2.1:6783", "192.0.2.11:6783", down, up))
	require.NoError(t, check("192.0.2.1:6783", "192.0.2.1:6783", down))
	require.NoError(t, check("192.0.2.1:6783", "[::]:6783", down))
	require.NoError(t, check("[::]:6783", "192.0.2.1:6783", down))
}

func TestCheckOverlays(t *testing.T) {
	r := reportWith(working)
	r.Switch.Overlays = []string{"sleeve", "tcp"}

	require.NoError(t, CheckOverlays(r, nil))
	require.NoError(t, CheckOverlays(r, []string{"sleeve2", "sleeve"}))
	require.ErrorContains(t, CheckOverlays(r, []string{"sleeve2", "tcp"}), "--overlays sleeve,sleeve2,tcp")

	r.Router.Connections = nil
	require.NoError(t, CheckOverlays(r, []string{"sleeve2"}))
}

func TestCheckHandshakes(t *testing.T) {
	var running api.Report
	running.Router.Connections = []mesh.ConnStatus{{Address: netip.MustParseAddrPort("192.0.2.1:6783"), Security: mesh.SecurityPAKE}}
	require.NoError(t, CheckHandshakes(running, mesh.SecurityPAKE))

	weaveNet := mesh.ConnStatus{Address: netip.MustParseAddrPort("192.0.2.2:40000"), Security: mesh.SecurityLegacy}
	running.Router.Connections = append(running.Router.Connections, weaveNet)
	require.ErrorContains(t, CheckHandshakes(running, mesh.SecurityPAKE), "legacy handshake (192.0.2.2)")
	require.NoError(t, CheckHandshakes(running, mesh.SecurityLegacy))
	require.NoError(t, CheckHandshakes(running, mesh.SecurityNone))
}
