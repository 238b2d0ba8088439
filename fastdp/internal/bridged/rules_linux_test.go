package bridged

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// newRules returns rules whose loop does not run.
func newRules() *rules {
	return keepRules(repair.NewLoop(nil), Config{Bridge: "br"}, new(sync.Mutex), func() {})
}

// TestLargeTable writes more than one transaction can hold in a user namespace, restarts, and removes it all.
func TestLargeTable(t *testing.T) {
	labtest.Heavy(t)
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	const peers, macs = 300, 8000
	s, paths := Snapshot{Remote: map[overlay.MAC]Offload{}}, map[Path]bool{}
	for i := range macs {
		n := i % peers
		p := Path{Local: netip.MustParseAddr("192.0.2.1"), Remote: netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}), Port: 6784}
		s.Remote[overlay.MAC{2, 0, 0, 0, byte(i >> 8), byte(i)}], paths[p] = Offload{Path: p, VNI: translate.VNI(1<<12 | n + 2)}, true
	}
	require.NoError(t, host.Do(func() error {
		require.NoError(t, newRules().write(s, paths, nil))
		r := keepRules(repair.NewLoop(nil), Config{Bridge: "br"}, new(sync.Mutex), func() { t.Error("the table differs from its description") })
		require.NoError(t, r.write(s, paths, nil))
		var got reading
		r.read(&got)
		require.NoError(t, r.table.Apply())
		require.Len(t, got.paths, peers)
		require.Len(t, got.traffic, macs)
		require.NoError(t, r.write(s, paths, nil))

		require.NoError(t, r.write(Snapshot{}, nil, nil))
		chains, err := nft.NewTable(nftables.TableFamilyINet, tableName("br"), 0).Chains()
		require.ElementsMatch(t, []string{"input", "output", "received", "sender", "sending"}, chains)
		return err
	}))
}

type damageCounter struct {
	ignore
	n atomic.Int32
}

func (d *damageCounter) tableDamaged() { d.n.Add(1) }

// TestTableIsRepaired damages the table in several ways. Each time it must be restored and reported without
// a sweep, and each frame must be counted once.
func TestTableIsRepaired(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	defer ns.Close()
	var damage damageCounter
	k, err := openUnwatched(Config{Bridge: "br", NetNS: int(ns.Fd()), Log: slog.New(slog.DiscardHandler)}, &damage)
	require.NoError(t, err)
	defer k.close()
	loopback, remote := netip.MustParseAddr("127.0.0.1"), overlay.MAC{2, 0, 1, 2, 3, 4}
	path := Path{Local: loopback, Remote: loopback, Port: 6784}
	require.NoError(t, k.rules.write(Snapshot{Remote: map[overlay.MAC]Offload{remote: {Path: path, VNI: 1}}}, map[Path]bool{path: true}, nil))
	want := nfttest.List(t, host.Namespace)
	k.watch()

	socket, err := host.ListenPacket("udp4", "127.0.0.1:0")
	require.NoError(t, err)
	defer socket.Close()
	send := func() {
		_, err := socket.WriteTo(slices.Concat([]byte{8, 0, 0, 0, 0, 0, 1, 0}, remote[:], make([]byte, 54)), socket.LocalAddr())
		require.NoError(t, err)
	}
	sent := func() uint64 {
		k.mu.Lock()
		defer k.mu.Unlock()
		var r reading
		k.rules.read(&r)
		return r.traffic[remote].sent.Frames
	}
	const table = "inet overweave-tunnels-br"
	for i, tt := range []struct {
		damage string
		frames uint64 // of one frame before and one after the damage; a deleted table takes its counters with it
	}{
		{"delete table " + table, 1},
		{"flush table " + table, 2},
		{"insert rule " + table + " input accept", 2},
		{"flush set " + table + " paths4", 2},
	} {
		send()
		nfttest.Run(t, host.Namespace, tt.damage)
		require.Eventually(t, func() bool { n, _ := k.loop.Status(); return n == i+1 }, repair.Interval/2, time.Millisecond, tt.damage)
		require.EqualValues(t, i+1, damage.n.Load(), tt.damage)
		require.Equal(t, want, nfttest.List(t, host.Namespace), tt.damage)
		send()
		require.Equal(t, tt.frames, sent(), tt.damage)
	}
}

// TestMarks sends tunnel packets to the table, before and after nft has saved and loaded it. A packet
// must be marked only if its source address and its VNI belong together.
func TestMarks(t *testing.T) {
	for _, reload := range []bool{false, true} {
		t.Run(fmt.Sprint("reload=", reload), func(t *testing.T) { testMarks(t, reload) })
	}
}

func testMarks(t *testing.T, reload bool) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	loopback := netip.MustParseAddr("127.0.0.1")
	path := Path{Local: loopback, Remote: loopback, Port: 6784}
	local, single, unknown := overlay.MAC{2, 9, 9, 9, 9, 9}, overlay.MAC{2, 0, 1, 2, 3, 4}, overlay.MAC{2, 1, 1, 2, 3, 4}
	twinA, twinB := overlay.MAC{2, 1, 5, 6, 7, 8}, overlay.MAC{2, 2, 5, 6, 7, 8} // with the same last four bytes
	likeMark := overlay.MAC(binary.NativeEndian.AppendUint32([]byte{2, 0}, Mark))
	const vniA, vniB = translate.VNI(2<<12 | 1), translate.VNI(3<<12 | 1)
	s := Snapshot{Local: map[overlay.MAC]int{local: 0}, Remote: map[overlay.MAC]Offload{}}
	for mac, vni := range map[overlay.MAC]translate.VNI{single: vniA, twinA: vniA, twinB: vniB, likeMark: vniA} {
		s.Remote[mac] = Offload{Path: path, VNI: vni}
	}
	require.NoError(t, host.Do(func() error { return newRules().write(s, map[Path]bool{path: true}, nil) }))
	if reload {
		nfttest.Reload(t, host.Namespace)
	}

	conn, err := host.ListenPacket("udp4", "127.0.0.1:6784")
	require.NoError(t, err)
	defer conn.Close()
	socket := conn.(*net.UDPConn)
	raw, err := socket.SyscallConn()
	require.NoError(t, err)
	onlyMarked := []unix.SockFilter{loadMark, jumpIf(Mark, 0, 1), ret(maxPacket), ret(udpHeader)} // truncates other packets
	require.NoError(t, raw.Control(func(fd uintptr) {
		program := unix.SockFprog{Len: uint16(len(onlyMarked)), Filter: &onlyMarked[0]}
		require.NoError(t, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program))
	}))
	marked := func(vni translate.VNI, dst, src overlay.MAC) bool {
		header := binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, uint32(vni.Reversed())<<8)
		packet := slices.Concat(header, dst[:], src[:], make([]byte, 48))
		_, err := socket.WriteTo(packet, socket.LocalAddr())
		require.NoError(t, err)
		require.NoError(t, socket.SetReadDeadline(time.Now().Add(time.Minute)))
		n, err := socket.Read(packet)
		require.NoError(t, err)
		return n > 0
	}
	for _, vni := range []translate.VNI{vniA, vniB} {
		for _, src := range []overlay.MAC{single, twinA, twinB, likeMark, unknown} {
			require.Equal(t, s.Remote[src].VNI == vni, marked(vni, local, src), "from %v with VNI %v", src, vni)
		}
	}
	require.False(t, marked(vniA, unknown, single), "the destination is not local")
}
