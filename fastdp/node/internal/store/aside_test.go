package store

import (
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	keptAddr  = netip.MustParsePrefix("fd00::7/64")
	keptGuest = workload.Record{
		ID: "vm", Phase: workload.Running,
		Lifetime: workload.Lifetime{Keep: true},
		Identity: workload.Identity{Addresses: []netip.Prefix{keptAddr}},
	}
)

// allocateAs does to the IPv6 file what its allocator does at the start, and returns the holdings.
func allocateAs(t *testing.T, s *Store, initial ...ipam.Holding) []ipam.Holding {
	file, err := ipam.OpenStore(s.sibling(nodeext.Allocations6File))
	require.NoError(t, err)
	defer file.Close()

	saved, err := file.Load()
	require.NoError(t, err)
	if name := s.Name().Bytes(); string(saved.State) != string(name[:]) {
		require.NoError(t, file.Commit(ipam.Change{Reset: true, State: name[:], Put: initial}))
		return initial
	}
	return saved.Holdings
}

// startAs takes the steps of a node that starts under a name.
func startAs(t *testing.T, s *Store, name peer.Name) error {
	var steps []func() error
	if s.Name() != name {
		steps = append(steps, s.SetAside, func() error { return s.StartOver(name) })
	}
	steps = append(steps, s.BringBack, func() error { return s.SwitchAllocations(nodeext.Allocations6File) })

	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}

	allocateAs(t, s)
	_, err := identityKey(s, name)
	return err
}

func openWithGuest(t *testing.T) *Store {
	s, _ := openWithDisk(t)
	require.NoError(t, s.SetName(1))
	require.NoError(t, s.PutAttachments(keptGuest))
	require.NoError(t, s.PutNames(dbName))
	allocateAs(t, s, ipam.Holding{Owner: "vm", Addr: keptAddr})
	return s
}

func requireGuest(t *testing.T, s *Store) {
	attachments, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{keptGuest}, attachments)

	names, err := s.Names()
	require.NoError(t, err)
	require.Equal(t, []Name{dbName}, names)
	require.Equal(t, []ipam.Holding{{Owner: "vm", Addr: keptAddr}}, allocateAs(t, s))

	rest, err := s.FormerPeer(1)
	require.NoError(t, err)
	require.True(t, rest.isEmpty())
}

func TestSetAsideSurvivesCrashAtEachWrite(t *testing.T) {
	for allowed, finished := 0, false; !finished; allowed++ {
		s := openWithGuest(t)
		key, err := identityKey(s, 1)
		require.NoError(t, err)

		writes := 0
		s.Intercept(func() error {
			writes++
			if writes > allowed {
				return syscall.EIO
			}
			return nil
		})
		finished = startAs(t, s, 2) == nil && startAs(t, s, 1) == nil

		s.Intercept(nil)
		require.NoError(t, startAs(t, s, 1))
		requireGuest(t, s)

		restored, err := identityKey(s, 1)
		require.NoError(t, err)
		require.Equal(t, key, restored)
	}
}

func TestOnlyUndeclaredStateIsDropped(t *testing.T) {
	s := openWithGuest(t)
	for name := range peer.Name(2 * maxFormerPeers) {
		require.NoError(t, startAs(t, s, 2+name))
	}

	peers, err := s.FormerPeers()
	require.NoError(t, err)
	require.Len(t, peers, maxFormerPeers)

	require.NoError(t, startAs(t, s, 1))
	requireGuest(t, s)
}

// Release 0.7 ignores the state that is set aside, so it may use the old name and the same IDs.
func TestBringBackReplacesNoWorkload(t *testing.T) {
	s := openWithGuest(t)
	require.NoError(t, startAs(t, s, 2))
	require.NoError(t, s.SetName(1))
	require.NoError(t, s.PutAttachments(workload.Record{ID: "vm", Phase: workload.Running}))

	require.NoError(t, startAs(t, s, 1))
	attachments, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{{ID: "vm", Phase: workload.Running}}, attachments)

	require.NoError(t, s.DeleteAttachment("vm"))
	require.NoError(t, startAs(t, s, 1))
	requireGuest(t, s)
}

func FuzzFormerPeers(f *testing.F) {
	f.Add([]byte(`[{"name":"00:00:00:00:00:01","records":{"shortid":"7"},"attachments":{"vm":{"id":"vm"}},"names":[{}]}]`))
	f.Add([]byte(`[null,{"name":"00:00:00:00:00:01","allocations":{"ipam6.db":{"Holdings":[{}]}}}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, _ := openWithDisk(t)
		require.NoError(t, s.SetName(1))
		require.NoError(t, os.WriteFile(s.SetAsideFile(), data, 0o600))

		// Either step may refuse the file, but must leave the state file usable.
		_ = s.BringBack()
		_ = s.SwitchAllocations(nodeext.Allocations6File)
		require.True(t, s.canRead())
	})
}
