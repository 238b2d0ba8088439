package apitest

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
)

func TestNamesAreHeldOnlyForRestarts(t *testing.T) {
	const (
		name    = "db.weave.local"
		noticed = 3 * time.Second // the mesh removes a stopped peer after a second
	)

	for story, c := range map[string]struct {
		hold                    time.Duration
		notRun                  bool
		unregisters, leavesMesh bool
		held                    bool
	}{
		"stop":          {held: true},
		"negative hold": {hold: -1},
		"without Run":   {notRun: true},
		"unregister":    {unregisters: true},
		"leave":         {leavesMesh: true},
	} {
		t.Run(story, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wires := meshtest.NewNetwork(time.Millisecond)
				staying, going := must(mesh.New(meshConfig(wires, 1))), must(mesh.New(meshConfig(wires, 2)))
				reader := must(dns.New(dns.Config{Bus: staying, IPv6: true, Hold: c.hold}))
				owner := must(dns.New(dns.Config{Bus: going, IPv6: true}))
				resolved := func() []netip.Addr {
					addrs, _ := reader.Lookup(name)
					return addrs
				}

				runParts(t, staying.Run)
				if !c.notRun {
					runParts(t, reader.Run)
				}
				stop := runParts(t, going.Run, owner.Run)
				require.NoError(t, owner.Register(name, "db", netip.MustParseAddr("10.32.0.2")))
				require.NoError(t, owner.Register(name, "db", netip.MustParseAddr("fd00::2")))
				time.Sleep(10 * time.Second)
				require.Len(t, resolved(), 2)

				if c.unregisters {
					owner.UnregisterAll()
					require.NoError(t, owner.Close())
				}
				if c.leavesMesh {
					require.NoError(t, going.Leave(t.Context()))
				}
				stop()
				time.Sleep(noticed)
				require.Len(t, staying.Members(), 1)
				if !c.held {
					require.Empty(t, resolved())
					return
				}

				time.Sleep(dns.DefaultHold - 2*noticed)
				require.Len(t, resolved(), 2)
				time.Sleep(2 * noticed)
				require.Empty(t, resolved())
			})
		})
	}
}
