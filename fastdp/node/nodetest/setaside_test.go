package nodetest_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

const oldName, otherName peer.Name = 0x020000000001, 0x020000000002

// A movedDisk holds the files of a single node, which runs on changing machines.
type movedDisk struct {
	*node.Node
	t     *testing.T
	hosts *nodetest.Network
	host  *nodetest.Host
	dir   string

	universe netip.Prefix // zero means the default range
}

func withMovedDisk(t *testing.T, test func(*testing.T, *movedDisk)) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		d := &movedDisk{t: t, dir: dir, hosts: nodetest.NewNetwork(t, time.Millisecond)}
		d.boot("old", oldName)
		test(t, d)
	})
}

func (d *movedDisk) join(name peer.Name) (err error) {
	c := node.Config{Dir: d.dir, Range: d.universe, Plaintext: true, IPv6: true, Tune: func(s *node.Settings) { s.Mesh.Name = name }}
	d.Node, err = d.host.Join(d.t.Context(), c)
	time.Sleep(10 * time.Second)
	return err
}

func (d *movedDisk) boot(machine string, name peer.Name) {
	if d.host != nil {
		d.host.Reboot()
	}
	d.host = d.hosts.Host(machine)
	require.NoError(d.t, d.join(name))
}

func (d *movedDisk) keep(r node.Request) node.Workload {
	r.TAP = true
	r.Keep = true
	w, err := d.Attach(d.t.Context(), r)
	require.NoError(d.t, err)
	return w
}

// textsOf returns a node's problems with a code, and their remedies.
func textsOf(n *node.Node, code problem.Code) (texts string) {
	for _, p := range n.Status().ProblemDetails {
		if p.Code == code {
			texts += p.String() + "\n"
		}
	}
	return texts
}

func TestOldNameBringsStateBack(t *testing.T) {
	for machine, name := range map[string]peer.Name{"new": 0, "old": otherName} {
		t.Run(machine+" hardware", func(t *testing.T) {
			withMovedDisk(t, func(t *testing.T, d *movedDisk) {
				_, err := d.Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
				require.NoError(t, err)
				guests := []node.Workload{
					d.keep(node.Request{ID: "vm1", AllowTo: mustParse(t, "none")}),
					d.keep(node.Request{ID: "vm2"}),
					d.keep(node.Request{ID: "vm3", Network: "shop", Names: []string{"db"}}),
					d.keep(node.Request{ID: "vm4", Movable: true, AllowFrom: mustParse(t, "none")}),
				}
				own := d.HostInterfaces()[0].Addresses

				for range 2 {
					d.boot(machine, name)
					require.Regexp(t, "vm1.*"+oldName.String(), textsOf(d.Node, problem.StateSetAside))
				}

				d.boot(machine, oldName)
				for _, i := range []int{3, 2, 1, 0} { // a fresh allocator would repeat the addresses in the first order
					require.Equal(t, identity(guests[i]), identity(d.keep(node.Request{ID: guests[i].ID})))
				}
				require.Equal(t, own, d.HostInterfaces()[0].Addresses)
				require.Empty(t, d.Status().Problems)
			})
		})
	}
}

func TestGuestOfNewPeerChangesPlaces(t *testing.T) {
	withMovedDisk(t, func(t *testing.T, d *movedDisk) {
		original := d.keep(node.Request{ID: "vm", AllowTo: mustParse(t, "none")})

		d.boot("new", otherName)
		_, err := d.Attach(t.Context(), node.Request{ID: "vm", TAP: true, Keep: true})
		require.ErrorContains(t, err, "access rules of vm are set aside")

		saved, err := d.Export(t.Context())
		require.NoError(t, err)
		require.Contains(t, saved.Hosts[0].Missed, "set aside")

		substitute := d.keep(node.Request{ID: "vm", AllowTo: mustParse(t, "192.0.2.1")})

		require.NoError(t, d.Close())
		require.ErrorContains(t, d.join(oldName), "vm is running")

		d.boot("new", oldName)
		require.Equal(t, identity(original), identity(d.keep(node.Request{ID: "vm"})))
		d.boot("new", otherName)
		require.Equal(t, identity(substitute), identity(d.keep(node.Request{ID: "vm"})))

		require.NotEmpty(t, textsOf(d.Node, problem.StateSetAside))
		require.NoError(t, os.Truncate(filepath.Join(d.dir, "set-aside.json"), 0))
		require.Empty(t, d.Status().Problems)
		require.NoError(t, os.Remove(filepath.Join(d.dir, "set-aside.json")))
		require.Empty(t, d.Status().Problems)
	})
}

func TestOrdinaryCloneListsNothing(t *testing.T) {
	withMovedDisk(t, func(t *testing.T, d *movedDisk) {
		_, err := d.Attach(t.Context(), node.Request{ID: "job", TAP: true, Names: []string{"job"}})
		require.NoError(t, err)

		d.boot("clone", 0)
		require.Empty(t, d.Workloads())
		require.Empty(t, d.Status().Problems)
	})
}

func TestKeptAddressOutlivesAllocatorFile(t *testing.T) {
	withMovedDisk(t, func(t *testing.T, d *movedDisk) {
		first := d.keep(node.Request{ID: "first"})
		second := d.keep(node.Request{ID: "second"})

		d.host.Reboot()
		require.NoError(t, os.Remove(filepath.Join(d.dir, "ipam.db")))
		d.boot("old", oldName)
		require.NotEqual(t, first.Addresses[0], d.keep(node.Request{ID: "third"}).Addresses[0])
		require.Equal(t, second.Addresses, d.keep(node.Request{ID: "second"}).Addresses)
	})
}

// keptOwners returns the allocations without the host's own address, which follows the default subnet.
func (d *movedDisk) keptOwners() []ipam.Owned {
	return slices.DeleteFunc(d.Parts().IPAM.Owners(), func(o ipam.Owned) bool { return o.Owner == "weave:expose" })
}

// TestWrongRangeLosesNothing starts a host once with a range that lacks the addresses of its parked guests.
func TestWrongRangeLosesNothing(t *testing.T) {
	for _, wrong := range []string{"10.99.0.0/16", "10.40.0.0/16"} {
		t.Run(wrong, func(t *testing.T) {
			withMovedDisk(t, func(t *testing.T, d *movedDisk) {
				_, err := d.Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
				require.NoError(t, err)
				guests := []node.Workload{
					d.keep(node.Request{ID: "vm1"}),
					d.keep(node.Request{ID: "vm2", Network: "shop", Service: "db"}),
					d.keep(node.Request{ID: "vm3", Movable: true}),
				}
				before, err := d.Export(t.Context())
				require.NoError(t, err)
				owners := d.keptOwners()

				d.universe = netip.MustParsePrefix(wrong)
				d.boot("old", oldName)
				d.host.AddNetNS("web")
				_, err = d.Attach(t.Context(), node.Request{ID: "web", NetNS: "web"})
				require.NoError(t, err)
				require.NoError(t, d.Detach(t.Context(), "web"))
				time.Sleep(time.Hour)

				d.universe = netip.Prefix{}
				d.boot("old", oldName)
				require.Equal(t, owners, d.keptOwners())
				for _, guest := range guests {
					require.Equal(t, identity(guest), identity(d.keep(node.Request{ID: guest.ID})))
				}

				after, err := d.Export(t.Context())
				require.NoError(t, err)
				require.Equal(t, before.Networks, after.Networks)
				require.Equal(t, before.Hosts, after.Hosts)
				require.Empty(t, d.Status().Problems)
			})
		})
	}
}

func TestDeletedSetAsideFileLeavesNoCopy(t *testing.T) {
	withMovedDisk(t, func(t *testing.T, d *movedDisk) {
		d.keep(node.Request{ID: "vm"})
		d.boot("new", 0)
		require.NoError(t, os.Remove(filepath.Join(d.dir, "set-aside.json")))

		d.boot("new", oldName)
		require.Empty(t, d.Parts().IPAM.Lookup("vm", netip.Prefix{}))
		require.Empty(t, d.Parts().IPAM6.Lookup("vm", netip.MustParsePrefix("fd00::/8")))
	})
}
