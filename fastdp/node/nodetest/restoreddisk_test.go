package nodetest_test

import (
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// restorable adds the host "r" to a cluster. Its files can be backed up and restored.
type restorable struct {
	*cluster
	dir      string
	weaveNet nodeext.WeaveNet
}

func withRestorableHost(t *testing.T, test func(*testing.T, *restorable)) {
	inCluster(t, func(t *testing.T, c *cluster) {
		r := &restorable{cluster: c, dir: t.TempDir()}
		t.Cleanup(c.Host("r").Crash)
		r.start()
		test(t, r)
	})
}

func (c *restorable) start() { c.startOn("r", oldName) }

func (c *restorable) startOn(machine string, name peer.Name) {
	config := node.Config{Password: "secret", Peers: []string{"a", "b", "c"}, Tune: func(s *node.Settings) { s.Mesh.Name = name }}
	config.Ext = nodeext.Options{
		Prefix: nodeext.Prefix(c.dir + "/"),
		Built:  func(n nodeext.Node) { c.weaveNet = n.WeaveNet },
	}

	n, err := c.Host(machine).Join(c.t.Context(), config)
	require.NoError(c.t, err)
	c.nodes["r"] = n
	time.Sleep(10 * time.Second)
}

func (c *restorable) backUp() (dir string) {
	time.Sleep(time.Second)
	dir = c.t.TempDir()
	require.NoError(c.t, os.CopyFS(dir, os.DirFS(c.dir)))
	return dir
}

// restoreAlone boots the host from a backup. It reaches no other host until rejoin is called.
func (c *restorable) restoreAlone(backup string) {
	time.Sleep(time.Second)
	c.Host("r").Reboot()
	for _, other := range []string{"a", "b", "c"} {
		c.Cut("r", other)
	}
	time.Sleep(time.Minute) // the peers drop its DNS records

	c.replaceFiles(backup)
	c.start()
}

// restoreRunning restarts only the node from a backup. The workloads keep running.
func (c *restorable) restoreRunning(backup string) {
	time.Sleep(time.Second)
	c.Host("r").Crash()
	c.replaceFiles(backup)
	c.start()
}

func (c *restorable) replaceFiles(backup string) {
	require.NoError(c.t, os.RemoveAll(c.dir))
	require.NoError(c.t, os.CopyFS(c.dir, os.DirFS(backup)))
}

func (c *restorable) rejoin() {
	for _, other := range []string{"a", "b", "c"} {
		c.Heal("r", other)
	}
	time.Sleep(time.Minute)
}

// requireLists checks the lists of "vm" on the restored host, and in the record of another host.
func (c *restorable) requireLists(from, to string) {
	c.t.Helper()
	here, _ := c.nodes["r"].Workload("vm")
	for _, w := range []node.Workload{here, c.migrate("vm", "b")} {
		require.Equal(c.t, mustParse(c.t, from), w.AllowFrom)
		require.Equal(c.t, mustParse(c.t, to), w.AllowTo)
	}
}

// dropBase turns the attachments in a backup into attachments of release 0.7.
func dropBase(t *testing.T, dir string) {
	s, err := store.Open(nodeext.Prefix(dir + "/"))
	require.NoError(t, err)
	defer s.Close()

	attachments, err := s.Attachments()
	require.NoError(t, err)
	for _, att := range attachments {
		att.Base = ""
		require.NoError(t, s.PutAttachments(att))
	}
}

func TestRestoredHostGetsLatestLists(t *testing.T) {
	for _, backupIs := range []string{"older", "of release 0.7", "not yet movable", "empty"} {
		t.Run(backupIs, func(t *testing.T) {
			withRestorableHost(t, func(t *testing.T, c *restorable) {
				c.createShop()
				c.attach("r", node.Request{ID: "vm", TAP: true, Network: "shop", Keep: true, Movable: backupIs != "not yet movable"})
				backup := c.backUp()
				switch backupIs {
				case "empty":
					backup = t.TempDir()
				case "of release 0.7":
					dropBase(t, backup)
				}
				c.attach("r", node.Request{ID: "vm", TAP: true, Movable: true, AllowFrom: mustParse(t, "web"), AllowTo: mustParse(t, "none")})

				c.restoreAlone(backup)
				c.rejoin()
				c.requireLists("web", "none")
			})
		})
	}
}

func TestChangeOnRestoredHostReplacesOnlyItsField(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		c.attach("r", node.Request{ID: "vm", TAP: true, Movable: true})
		backup := c.backUp()
		c.update("r", "vm", func(w *node.Workload) { w.AllowTo = mustParse(t, "none") })
		c.update("r", "vm", func(w *node.Workload) { w.AllowFrom = mustParse(t, "web") })

		c.restoreAlone(backup)
		vm := c.attach("r", node.Request{ID: "vm", TAP: true, AllowFrom: mustParse(t, "web:80")})
		outside := netip.MustParseAddr("198.51.100.1")
		require.True(t, c.allows(vm, outside, 443))

		c.rejoin()
		require.False(t, c.allows(vm, outside, 443))
		c.requireLists("web:80", "none")
	})
}

func TestForcedMoveFromOutdatedRecordKeepsLatestLists(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowFrom: mustParse(t, "web")})
		backup := c.backUp()
		c.update("a", "vm", func(w *node.Workload) { w.AllowTo = mustParse(t, "none") })

		c.restoreAlone(backup)
		c.attach("r", node.Request{ID: "vm", TAP: true, Force: true})
		c.rejoin()
		c.requireLists("web", "none")
	})
}

func TestReusedIDDoesNotEndMovableWorkload(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		c.createShop()
		backup := c.backUp()
		c.attach("r", node.Request{ID: "vm", TAP: true, Network: "shop", Movable: true, AllowFrom: mustParse(t, "web"), AllowTo: mustParse(t, "none")})

		c.restoreAlone(backup)
		c.attach("r", node.Request{ID: "vm", TAP: true, Keep: true})
		c.rejoin()
		require.Contains(t, textsOf(c.nodes["r"], problem.WorkloadStranded), "detach vm once")

		require.NoError(t, c.nodes["r"].Detach(t.Context(), "vm"))
		time.Sleep(time.Second)
		c.requireLists("web", "none")
	})
}

func TestRestoredHostGetsLatestManualNames(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		add := func(name string) {
			require.NoError(t, c.weaveNet.AddName(name+".weave.local", "weave:extern", netip.MustParseAddr("192.0.2.1")))
		}
		requireLatest := func(host string) {
			t.Helper()
			for name, count := range map[string]int{"unchanged": 1, "added": 1, "removed": 0} {
				addrs, _ := c.nodes[host].Parts().Names.Lookup(name + ".weave.local.")
				require.Len(t, addrs, count, name)
			}
		}

		add("unchanged")
		add("removed")
		older := c.backUp()
		add("added")
		c.nodes["r"].Parts().Names.Unregister(dns.Match{Name: "removed.weave.local"})

		for _, backup := range []string{older, t.TempDir()} {
			c.restoreAlone(backup)
			c.rejoin()
			requireLatest("a")
		}

		c.restoreAlone(c.backUp())
		requireLatest("r") // they are on its disk again
	})
}

func TestRetiredHostGetsNoNamesBack(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		require.NoError(t, c.weaveNet.AddName("old.weave.local", "weave:extern", netip.MustParseAddr("192.0.2.1")))
		time.Sleep(time.Second)
		require.NoError(t, c.nodes["r"].Leave(t.Context()))
		require.NoError(t, c.nodes["r"].Close())

		c.restoreAlone(t.TempDir())
		c.rejoin()
		addrs, _ := c.nodes["a"].Parts().Names.Lookup("old.weave.local.")
		require.Empty(t, addrs)
	})
}

func TestLostAddressOfParkedGuestIsListed(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		vm := c.attach("r", node.Request{ID: "vm", TAP: true, Keep: true})
		c.restoreAlone(c.backUp())
		_, err := c.nodes["a"].Parts().IPAM.TakeOver(t.Context(), oldName)
		require.NoError(t, err)
		c.attach("a", node.Request{ID: "job", Addresses: vm.Addresses})

		c.rejoin()
		require.Regexp(t, "vm on r.*job on a", textsOf(c.nodes["r"], problem.AddressConflict))
	})
}

func TestForgottenForcedMoveDoesNotUnplugGuest(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
		backup := c.backUp()
		force := node.Request{ID: "vm", TAP: true, Force: true}
		c.attach("r", force)

		c.restoreAlone(backup)
		c.attach("r", force)
		c.rejoin()

		vm, known := c.nodes["r"].Workload("vm")
		require.True(t, known)
		require.False(t, vm.Unplugged)
	})
}

// The backup runs as a new peer at first, and then under its old name.
func TestNewHardwareRevivesNoRemovedNamesOrRoutes(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		t.Cleanup(c.Host("spare").Crash)
		removed := node.Route{Prefix: netip.MustParsePrefix("192.168.98.0/24")}
		c.addRoute("r", removed)
		c.addRoute("r", node.Route{Prefix: officeLAN})
		for _, name := range []string{"kept", "removed"} {
			require.NoError(t, c.weaveNet.AddName(name+".weave.local", "weave:extern", netip.MustParseAddr("192.0.2.1")))
		}
		backup := c.backUp()

		require.NoError(t, c.nodes["r"].RemoveRoute(t.Context(), removed))
		c.nodes["r"].Parts().Names.Unregister(dns.Match{Name: "removed.weave.local"})
		time.Sleep(time.Second)
		c.Host("r").Reboot()
		c.replaceFiles(backup)

		requireOnlyKeptRoute := func() {
			t.Helper()
			routes := c.nodes["a"].Status().Routes
			require.Len(t, routes, 1)
			require.Equal(t, officeLAN, routes[0].Prefix)
		}

		c.startOn("spare", otherName)
		requireOnlyKeptRoute()
		require.Contains(t, textsOf(c.nodes["r"], problem.StateSetAside), "the route "+officeLAN.String())

		c.Host("spare").Reboot()
		c.startOn("spare", oldName)
		time.Sleep(time.Minute)
		requireOnlyKeptRoute()
		require.Empty(t, textsOf(c.nodes["r"], problem.StateSetAside))

		for name, count := range map[string]int{"kept": 1, "removed": 0} {
			addrs, _ := c.nodes["a"].Parts().Names.Lookup(name + ".weave.local.")
			require.Len(t, addrs, count, name)
		}
	})
}

// The backup reserves an address for the workload "old", which was detached since. The running container "new"
// has that address. Whichever of the two remains must keep it.
func TestReusedAddressStaysReserved(t *testing.T) {
	for what, test := range map[string]struct {
		keep     bool
		detached string
	}{
		"old has exited":            {false, ""},
		"old is kept, and detached": {true, "old"},
		"old is kept, and stays":    {true, "new"},
	} {
		t.Run(what, func(t *testing.T) {
			withRestorableHost(t, func(t *testing.T, c *restorable) {
				old := c.attach("r", node.Request{ID: "old", TAP: test.keep, Keep: test.keep})
				backup := c.backUp()
				require.NoError(t, c.nodes["r"].Detach(t.Context(), "old"))
				c.attach("r", node.Request{ID: "new", Addresses: old.Addresses})

				c.restoreRunning(backup)
				time.Sleep(5 * time.Minute)
				if test.keep {
					require.Contains(t, textsOf(c.nodes["r"], problem.AddressConflict), "old")
					require.NoError(t, c.nodes["r"].Detach(t.Context(), test.detached))
				}

				require.Empty(t, c.nodes["r"].Status().Problems)
				_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "next", TAP: true, Addresses: old.Addresses[:1]})
				require.ErrorIs(t, err, ipam.ErrConflict)
			})
		})
	}
}

func TestLostListsOpenNothing(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		db := node.Request{ID: "db", TAP: true, Keep: true}
		c.attach("r", db)
		backup := c.backUp()
		c.update("r", "db", func(w *node.Workload) { w.AllowFrom = mustParse(t, "web") })
		c.restoreRunning(backup)

		c.Host("r").Reboot()
		c.start()
		require.Contains(t, textsOf(c.nodes["r"], problem.RulesLost), "db")
		_, err := c.nodes["r"].Attach(t.Context(), db)
		require.ErrorContains(t, err, "access rules of db are lost")

		part := c.export("a").Hosts[3]
		require.Contains(t, part.Missed, "db")
		require.Equal(t, mustParse(t, "none").String(), part.Workloads[0].AllowFrom.String())

		db.AllowFrom = mustParse(t, "web")
		c.attach("r", db)
		require.Empty(t, c.nodes["r"].Status().Problems)

		c.update("r", "db", func(w *node.Workload) { w.AllowFrom = nil })
		require.Empty(t, c.export("a").Hosts[3].Missed)
	})
}
