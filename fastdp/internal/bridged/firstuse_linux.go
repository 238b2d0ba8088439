package bridged

import (
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// maxMuted keeps two filters, the old and the new, within the 20 KiB that net.core.optmem_max allows a
	// socket before Linux 6.9.
	maxMuted = 900
	// mutedPerGroup is the square root of maxMuted, which minimizes the comparisons for a frame.
	mutedPerGroup = 30
	// Adjacent shards are merged once they mute at most maxMerged addresses together. The distance from
	// maxMuted keeps them from being split again at once.
	maxMerged = 600
	// maxShards limits the cost for a frame that passes the sender, which grows by up to 0.4 µs with each shard.
	maxShards = 8
	// maxStale is the number of reports after which a filter is replaced. Compiling a large filter takes
	// 0.5 ms, which is far longer than reading a report.
	maxStale = 64
	// Filters compare only the last 31 bits of an address, because the kernel needs two instructions for
	// a larger constant.
	maxUseKey = 1<<31 - 1
)

func useKey(mac overlay.MAC) uint32 { return binary.BigEndian.Uint32(mac[2:]) & maxUseKey }

// A useWatcher reports the first frames that a sender transmits to each MAC address. It reads packet sockets
// whose filters mute the addresses that have been reported, so neither idle nor busy tunnels wake the daemon.
// The eBPF shortcut leaves the first frame after a pause to the sender, so that frame is seen too.
type useWatcher struct {
	kernel *linux
	sender int // device index

	mu     sync.Mutex
	shards []*useShard // in order, covering all keys; nil after close
}

// A useShard is the socket for a range of keys. Most hosts need only one shard.
type useShard struct {
	socket      *os.File
	first, last uint32
	muted       []uint32 // sorted
	stale       int      // reports and changes since the filter was replaced
}

// watchUses opens and closes watchers, so that exactly the senders with the given indexes have one.
func (k *linux) watchUses(senders []int) error {
	for index, w := range k.uses {
		if !slices.Contains(senders, index) {
			w.close()
			delete(k.uses, index)
		}
	}
	for _, index := range senders {
		if k.uses[index] != nil {
			continue
		}
		w := &useWatcher{kernel: k, sender: index, shards: []*useShard{{last: maxUseKey}}}
		if err := w.open(w.shards[0]); err != nil {
			return err
		}
		k.uses[index] = w
	}
	return nil
}

// open creates the socket of a shard, and reads it in the background.
func (w *useWatcher) open(s *useShard) error {
	fd, err := w.kernel.host.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	err = errors.Join(attachFilter(fd, s.filter()), unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL), Ifindex: w.sender}))
	if err != nil {
		return errors.Join(os.NewSyscallError("packet socket", err), unix.Close(fd))
	}
	s.socket = os.NewFile(uintptr(fd), "packet socket")
	w.kernel.watcher.Go(func() { w.read(s.socket) })
	return nil
}

// release closes a shard's socket in the background, because that waits for an RCU grace period.
func (w *useWatcher) release(s *useShard) { w.kernel.watcher.Go(func() { _ = s.socket.Close() }) }

func (w *useWatcher) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.shards {
		w.release(s)
	}
	w.shards = nil
}

// read reports destination addresses until the socket is closed.
func (w *useWatcher) read(socket *os.File) {
	for {
		var mac overlay.MAC
		_, err := socket.Read(mac[:])
		if err != nil && !errors.As(err, new(syscall.Errno)) { // an errno means that the device went down
			return
		}
		if err == nil {
			w.kernel.handler.used(mac)
			w.mute(useKey(mac))
		}
	}
}

// mute stops the reports for a key, at the latest with the next sweep.
func (w *useWatcher) mute(key uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.shards, func(s *useShard) bool { return key <= s.last })
	if i < 0 { // closed
		return
	}
	s := w.shards[i]
	if at, found := slices.BinarySearch(s.muted, key); !found {
		s.muted = slices.Insert(s.muted, at, key)
	}
	if s.stale++; s.stale >= maxStale || len(s.muted) > maxMuted {
		w.refresh(i)
	}
}

// refresh applies the changes of the shard with an index, and splits the shard if it is full. The caller holds mu.
func (w *useWatcher) refresh(i int) {
	s := w.shards[i]
	if len(s.muted) > maxMuted && len(w.shards) < maxShards {
		half := len(s.muted) / 2
		upper := &useShard{first: s.muted[half], last: s.last, muted: slices.Clone(s.muted[half:])}
		if w.open(upper) == nil {
			s.last, s.muted = upper.first-1, s.muted[:half]
			w.shards = slices.Insert(w.shards, i+1, upper)
		}
	}
	s.replaceFilter()
}

// unmuteIdle resumes the reports for the addresses to which no frames were sent since the last sweep.
func (w *useWatcher) unmuteIdle(recent map[overlay.MAC]traffic) {
	busy := map[uint32]bool{}
	for mac, t := range recent {
		if t.sent.Frames > 0 {
			busy[useKey(mac)] = true
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	var kept []*useShard
	for i, s := range w.shards {
		before := len(s.muted)
		s.muted = slices.DeleteFunc(s.muted, func(key uint32) bool { return !busy[key] })
		s.stale += before - len(s.muted)
		if i > 0 && kept[len(kept)-1].absorb(s) {
			w.release(s)
		} else {
			kept = append(kept, s)
		}
	}
	w.shards = kept
	for i := len(kept) - 1; i >= 0; i-- { // backwards, because a split moves the later shards
		if s := w.shards[i]; s.stale > 0 || len(s.muted) > maxMuted {
			w.refresh(i)
		}
	}
}

// absorb takes over the range of the next shard, and reports whether there was room for it.
func (s *useShard) absorb(next *useShard) bool {
	if len(s.muted)+len(next.muted) > maxMerged {
		return false
	}
	s.last, s.muted = next.last, append(s.muted, next.muted...)
	s.replaceFilter()
	return true
}

// replaceFilter applies a change of the shard. If the filter does not fit, it mutes the whole range, in
// which only the sweeps then notice new traffic.
func (s *useShard) replaceFilter() {
	s.stale = 0
	conn, _ := s.socket.SyscallConn()
	_ = conn.Control(func(fd uintptr) { // fails only after Close
		if len(s.muted) > maxMuted || attachFilter(int(fd), s.filter()) != nil {
			_ = attachFilter(int(fd), []unix.SockFilter{ret(0)})
		}
	})
}

// filter accepts the headers of outgoing frames whose destination is in the range and is not muted.
func (s *useShard) filter() []unix.SockFilter {
	program := []unix.SockFilter{
		loadPacketType, jumpIf(unix.PACKET_OUTGOING, 1, 0), ret(0),
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 2}, {Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: maxUseKey},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: s.last, Jt: 1},
		{Code: unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K, K: s.first, Jt: 1}, ret(0),
	}
	for group := range slices.Chunk(s.muted, mutedPerGroup) {
		skipIfAbove := unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: group[len(group)-1], Jt: uint8(len(group) + 2)}
		program = append(program, skipIfAbove)
		for i, key := range group {
			program = append(program, jumpIf(key, uint8(len(group)-i), 0))
		}
		program = append(program, ret(overlay.HeaderLen), ret(0))
	}
	return append(program, ret(overlay.HeaderLen))
}
