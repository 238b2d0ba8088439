package ipsec_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
)

// A host on which the offload's module arrives must replace its outbound association, and only once.
func TestOffloadLoadedLater(t *testing.T) {
	for name, tt := range map[string]struct {
		atStart, atBoth, weaveNet bool
		changes                   int
	}{
		"at one end":       {changes: 1},
		"at both ends":     {atBoth: true, changes: 1},
		"before the start": {atStart: true},
		"with Weave Net":   {weaveNet: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := twoHosts(t, ipsec.Config{})
				neverExposed(t, a, b)
				a.offload.Store(tt.atStart)
				c := connect(t, a, b, link{key: 1, rekeys: !tt.weaveNet})
				c.requireReady()

				countChanges := func(seconds int) (changes int) {
					for range seconds {
						before := a.p.Status().Tunnels[0].SPI
						after(time.Second)
						requireBoth(t, a, b, ipsectest.Encrypted)
						if a.p.Status().Tunnels[0].SPI != before {
							changes++
						}
					}
					return changes
				}
				require.Zero(t, countChanges(35))

				a.offload.Store(true)
				b.offload.Store(tt.atBoth)
				require.Equal(t, tt.changes, countChanges(10), "at the next sweep")
				require.Zero(t, countChanges(120))
				require.LessOrEqual(t, c.announcements(0), 1+tt.changes)
			})
		})
	}
}
