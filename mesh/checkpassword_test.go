package mesh

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
)

func TestCheckPassword(t *testing.T) {
	for name, tt := range map[string]struct {
		peer     func(*Config)
		password string
		least    Security
		want     Security
		err      error
	}{
		"same password":          {secured("", "a"), "a", "", SecurityPAKE, nil},
		"second password":        {secured("", "a", "b"), "b", SecurityPAKE, SecurityPAKE, nil},
		"wrong password":         {secured("", "a"), "b", "", "", ErrPassword},
		"Weave Net peer":         {weaveNetPeer("a"), "a", SecurityLegacy, SecurityLegacy, nil},
		"Weave Net peer, wrong":  {weaveNetPeer("a"), "b", SecurityLegacy, "", ErrPassword},
		"Weave Net peer refused": {weaveNetPeer("a"), "a", "", "", ErrNoPAKE},
		"no password here":       {secured("", "a"), "", "", "", ErrPassword},
		"no password there":      {secured(""), "a", "", "", ErrNoPassword},
		"no password admitted":   {secured(""), "a", SecurityNone, SecurityNone, nil},
		"no passwords":           {secured(""), "", "", SecurityNone, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				c := inMemory(n, 1)
				tt.peer(&c)
				r := start(t, c)
				synctest.Wait()
				conn, err := n.Host(host(2)).Dial(t.Context(), netip.Addr{}, r.Addr())
				require.NoError(t, err)
				defer conn.Close()
				got, err := CheckPassword(conn, []byte(tt.password), tt.least)
				require.ErrorIs(t, err, tt.err)
				require.Equal(t, tt.want, got)
				time.Sleep(time.Second)
				require.Len(t, r.Status().Peers, 1, "the check has joined the mesh")
			})
		})
	}
}
