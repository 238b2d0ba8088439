package topology

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// growingMesh is a topology with a clock.
type growingMesh struct {
	*Topology
	now time.Time
}

var oneConn = ConnList(AppendConn(nil, Conn{Remote: 1}))

func newGrowingMesh() *growingMesh {
	return &growingMesh{New(&Entry{Name: 1, UID: 1, Conns: oneConn}, rand.IntN), time.Now()}
}

// grow lets time pass and then adds peers until the topology has the given size. If missing is set, the
// last peer is known only by name.
func (m *growingMesh) grow(after time.Duration, size int, missing bool) {
	m.now = m.now.Add(after)
	for i := m.Size(); i <= size; i++ {
		if i > 1 {
			m.Put(&Entry{Name: peer.Name(i), UID: 1, Conns: oneConn})
		}
	}
	if missing {
		m.Put(&Entry{Name: peer.Name(size)})
	}
	m.NoteGrowth(m.now)
}

// left returns for how much longer the mesh counts as forming, and entries as spreading.
func (m *growingMesh) left() [2]time.Duration {
	return [2]time.Duration{max(0, m.FormingUntil().Sub(m.now)), max(0, m.SpreadingUntil().Sub(m.now))}
}

func TestSmallMeshFormsOnlyWhileEntriesAreMissing(t *testing.T) {
	m := newGrowingMesh()
	m.grow(0, minForming-1, true)
	require.Zero(t, m.left())
	m.grow(0, 100, true)
	require.Equal(t, [2]time.Duration{formingPause, formingPause}, m.left())
	m.grow(0, 100, false)
	require.Zero(t, m.left())
}

func TestJoiningSettledMeshDoesNotDelayDiscovery(t *testing.T) {
	m := newGrowingMesh()
	m.grow(0, 1000, false)
	require.Equal(t, [2]time.Duration{formingPause, 0}, m.left())
	m.grow(time.Minute, 1010, true)
	require.Zero(t, m.left(), "a few more peers are no reason to wait")
}

func TestSlowGrowthExtendsThePause(t *testing.T) {
	m := newGrowingMesh()
	m.grow(0, 300, true)
	m.grow(8*time.Second, 600, true)
	m.grow(12*time.Second, 900, true)
	const took = 20 * time.Second
	require.Equal(t, [2]time.Duration{formingPause + took, formingPause + took}, m.left())
	m.grow(0, 900, false)
	require.Equal(t, [2]time.Duration{formingPause, took}, m.left())

	for size := 1000; size < 3000; size += size / 8 {
		m.grow(took/2, size, true)
	}
	require.Equal(t, formingPause+maxSpread, m.left()[0])
	m.grow(time.Hour, 4000, true)
	require.Equal(t, formingPause, m.left()[0], "earlier growth is forgotten")
}

func TestFormingEndsDespiteGrowth(t *testing.T) {
	m := newGrowingMesh()
	m.grow(0, 50, true)
	for began := m.now; m.now.Sub(began) < maxForming; {
		require.NotZero(t, m.left())
		m.grow(formingPause, m.Size()+m.Size()/8, true)
	}
	require.Zero(t, m.left())
}
