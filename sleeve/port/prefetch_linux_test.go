package port

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/sleeve/internal/fq"
)

const (
	experimentalType = "\x88\xb5" // an EtherType that the host itself never sends
	longestTestFrame = 65000
)

// prefetchRig transmits frames on a TAP device, and reads them with its prefetcher.
type prefetchRig struct {
	*prefetcher
	t      *testing.T
	host   *lab.Host
	tap    *TAP
	link   netlink.Link
	socket int
	buf    []byte

	serial uint32
	unread [][]byte
}

func newPrefetchRig(t *testing.T) *prefetchRig {
	labtest.RequireTAP(t)
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)

	r := &prefetchRig{t: t, host: h, buf: make([]byte, fq.MaxFrame)}
	require.NoError(t, h.Do(r.open))
	r.prefetcher = &r.tap.queues[0].direct.prefetcher
	return r
}

func (r *prefetchRig) open() (err error) {
	r.tap, err = OpenTAP(TAPConfig{Name: "tap0", MTU: longestTestFrame})
	if err != nil {
		return err
	}
	r.t.Cleanup(func() { _ = r.tap.Close() })

	r.link, err = netlink.LinkByName("tap0")
	if err != nil {
		return err
	}

	r.socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	r.t.Cleanup(func() { _ = unix.Close(r.socket) })

	// Without the qdisc, a frame is readable as soon as it has been sent.
	return unix.SetsockoptInt(r.socket, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1)
}

// send transmits count different frames.
func (r *prefetchRig) send(count, size int) {
	for range count {
		r.serial++
		frame := bytes.Repeat([]byte{byte(r.serial)}, size)
		binary.BigEndian.PutUint32(frame, r.serial)
		copy(frame[12:], experimentalType)

		require.NoError(r.t, unix.Sendto(r.socket, frame, 0, &unix.SockaddrLinklayer{Ifindex: r.link.Attrs().Index}))
		r.unread = append(r.unread, frame)
	}
}

// receive reads a frame, and skips the host's own frames.
func (r *prefetchRig) receive() ([]byte, syscall.Errno) {
	for {
		var n int
		var errno syscall.Errno
		require.NoError(r.t, r.tap.raw.Control(func(fd uintptr) { n, errno = r.read(fd, r.buf) }))
		if errno != 0 {
			return nil, errno
		}

		if frame := r.buf[vnetLen:n]; string(frame[12:14]) == experimentalType {
			return frame, 0
		}
	}
}

// expect reads the oldest count frames.
func (r *prefetchRig) expect(count int) {
	r.t.Helper()
	for _, want := range r.unread[:count] {
		got, errno := r.receive()
		require.Zero(r.t, errno)
		require.Equal(r.t, want, got)
	}
	r.unread = r.unread[count:]
}

// drain reads all remaining frames, and checks that no other frame follows.
func (r *prefetchRig) drain() {
	r.t.Helper()
	r.expect(len(r.unread))

	_, errno := r.receive()
	require.Equal(r.t, unix.EAGAIN, errno)
}

// TestPrefetchKeepsFramesInOrder also passes on kernels whose io_uring cannot read a TAP device.
func TestPrefetchKeepsFramesInOrder(t *testing.T) {
	r := newPrefetchRig(t)
	random := rand.New(rand.NewPCG(1, 2))

	for range 50 {
		for range 4 {
			r.send(random.IntN(3*prefetchFrames), 60+random.IntN(1400))
			r.send(random.IntN(2), longestTestFrame)
			r.expect(random.IntN(len(r.unread) + 1))
		}
		r.drain()
	}
}

func TestPrefetchOnlyInBursts(t *testing.T) {
	r := newPrefetchRig(t)

	r.send(2*minBurst, longestTestFrame)
	r.drain()
	for range 2 * minBurst {
		r.send(1, 60)
		r.drain()
	}
	require.Empty(t, r.buffers)

	r.send(minBurst+3*prefetchFrames, 60)
	r.expect(minBurst + 1)
	if state := r.tap.Status().Offloads[batchedReads]; state != inUse {
		labtest.Unavailable(t, errors.New("batched reads are "+state))
	}
	require.NotEmpty(t, r.waiting)
	require.NotEmpty(t, r.waiting[0])

	// The prefetched frames outlive the ring, and plain reads fetch the remaining frames.
	r.ring.close()
	r.drain()
	require.Contains(t, r.tap.Status().Offloads[batchedReads], "not in use")
}

// TestPrefetchGap covers a frame that arrives between two reads of one batch.
func TestPrefetchGap(t *testing.T) {
	const noDescriptor = ^uintptr(0)
	p := prefetcher{waiting: [][]byte{{1}, {}, {2}, {}}}
	buf := make([]byte, fq.MaxFrame)

	for _, want := range []byte{1, 2} {
		n, errno := p.read(noDescriptor, buf)
		require.Zero(t, errno)
		require.Equal(t, []byte{want}, buf[:n])
	}

	_, errno := p.read(noDescriptor, buf)
	require.Equal(t, unix.EBADF, errno)
}

func TestDeviceRemovedInBurst(t *testing.T) {
	r := newPrefetchRig(t)
	require.NoError(t, r.host.Do(func() error { return netlink.LinkDel(r.link) }))
	r.burst = minBurst

	_, errno := r.receive()
	require.Equal(t, unix.EBADFD, errno)

	require.NoError(t, r.tap.Close())
	require.False(t, r.ring.usable.Load())
}
