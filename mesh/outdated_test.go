package mesh

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/wire"
)

func TestOnlyOutdatedReleasesAreRefused(t *testing.T) {
	for release, tt := range map[string]struct {
		features wire.Features
		refused  bool
	}{
		"0.7":                         {wire.Features{Delta: true, Started: 1}, true},
		"0.8 and 0.9":                 {wire.Features{Delta: true, Refusals: true}, false},
		"Weave Net":                   {wire.Features{}, false},
		"NoDeltas with a switch":      {wire.Features{BPDUs: true, Port: DefaultPort}, false},
		"later, with the level alone": {wire.Features{Delta: true, Level: wire.Level + 1}, false},
	} {
		for direction, routerDials := range map[string]bool{"inbound": false, "outbound": true} {
			t.Run(release+"/"+direction, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r, conn := connectScripted(t, routerDials)
					defer conn.Close()

					h := wire.Handshake{Self: tt.features, Outbound: !routerDials, MinVersion: 2}
					h.Self.Name, h.Self.UID = name(2), 2
					session, err := h.Run(conn, conn)
					require.NoError(t, err)
					require.EqualValues(t, wire.Level, session.Remote.Level)
					if tt.features.Delta && !tt.refused {
						(&client{conn, session}).send(t, []byte{wire.TagDelta, wire.DeltaVerdict})
					}
					time.Sleep(100 * time.Millisecond)

					status := r.Status()
					if !tt.refused {
						require.Len(t, status.Connections, 1)
						return
					}

					// The old release expects a verdict, and would report any other message as malformed.
					_, err = session.In.Next()
					require.ErrorIs(t, err, io.EOF)

					require.Empty(t, status.Connections)
					require.Len(t, r.Peers(), 1)
					require.Equal(t, name(2), status.Ended[0].Name)
					require.ErrorIs(t, status.Ended[0].Err, ErrOutdated)
					require.Contains(t, status.Ended[0].Reason, "upgrade all hosts to release 0.9 first")
					if routerDials {
						require.True(t, status.Targets[0].Refused)
					}
				})
			})
		}
	}
}

// We assume these features from OverweaveDelta, but release 0.9 tests each key.
func TestImpliedFeaturesAreStillAnnounced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, conn := connectScripted(t, false)
		defer conn.Close()

		h := wire.Handshake{Self: wire.Features{Name: name(2), UID: 2}, Outbound: true, MinVersion: 2}
		session, err := h.Run(conn, conn)
		require.NoError(t, err)

		for _, key := range []string{"Patch", "Digest", "Stream", "Refusal", "Since", "Member"} {
			require.NotEmpty(t, session.Remote.Raw["Overweave"+key], key)
		}
	})
}

// connectScripted starts a router, and returns the other end of a connection that has not begun its handshake.
func connectScripted(t *testing.T, routerDials bool) (*running, net.Conn) {
	s := newSite(t)
	config := s.config(1)
	other := s.Host(host(2))

	if !routerDials {
		r := start(t, config)
		synctest.Wait()
		conn, err := other.Dial(t.Context(), host(2), netip.AddrPortFrom(host(1), DefaultPort))
		require.NoError(t, err)
		return r, conn
	}

	listener, err := other.Listen(t.Context(), netip.AddrPortFrom(host(2), DefaultPort))
	require.NoError(t, err)
	defer listener.Close()

	config.Targets = []string{host(2).String()}
	r := start(t, config)
	conn, err := listener.Accept()
	require.NoError(t, err)
	return r, conn
}
