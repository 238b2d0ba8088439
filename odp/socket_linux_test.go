package odp

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
	"github.com/overweave/overweave/odp/internal/nla"
)

// openControl opens a Conn to the running kernel without looking up the families of the datapath, which it may lack.
func openControl(t *testing.T, buffer int) (*Conn, *kernelSocket) {
	t.Helper()
	s, err := DialKernel(SocketOptions{Protocol: ProtocolGeneric, ReceiveBuffer: buffer})
	require.NoError(t, err)
	c := newConn(Config{}.withDefaults(), s, receiveCount)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c, s.(*kernelSocket)
}

func (c *Conn) sendControl(t *testing.T) {
	t.Helper()
	r := request{family: family{id: controllerID, version: controllerVersion}, cmd: getFamily, body: func(e *nla.Encoder) {
		e.B = e.B[:len(e.B)-datapathIndexLen]
		e.String(familyName, "nlctrl")
	}}
	require.NoError(t, c.sock.SetDeadline(time.Now().Add(time.Minute)))
	require.NoError(t, c.send(t.Context(), r))
}

// Receive returns queued datagrams after the deadline, and ErrDeadlineExceeded only if there is none.
func TestReceiveLate(t *testing.T) {
	c, s := openControl(t, 1<<16)
	require.NoError(t, s.SetDeadline(time.Unix(1, 0)))
	_, err := s.Receive(c.bufs, c.lens)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	c.sendControl(t)
	require.NoError(t, s.SetDeadline(time.Unix(1, 0)))
	n, err := s.Receive(c.bufs, c.lens)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	_, err = s.Receive(c.bufs, c.lens)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
}

// An inherited socket has the port ID and the queue of its predecessor.
func TestFileSocket(t *testing.T) {
	c, first := openControl(t, 1<<16)
	files, err := socketFiles(first)
	require.NoError(t, err)
	defer descriptor.Close(files)
	c.sendControl(t)
	require.NoError(t, first.Close())

	second, err := fileSocket(files)
	require.NoError(t, err)
	defer second.Close()
	require.Equal(t, first.Port(), second.Port())
	require.NoError(t, second.SetDeadline(time.Unix(1, 0)))
	n, err := second.Receive(c.bufs, c.lens)
	require.NoError(t, err)
	require.Equal(t, 1, n)

	dir, err := os.Open(t.TempDir())
	require.NoError(t, err)
	defer dir.Close()
	_, err = fileSocket([]*os.File{dir})
	require.Error(t, err)
}

// interrupted is a socket whose deadline is changed by the end of a context after each call of SetDeadline.
type interrupted struct{ Socket }

func (s interrupted) SetDeadline(t time.Time) error {
	return errors.Join(s.Socket.SetDeadline(t), s.Socket.SetDeadline(time.Unix(1, 0)))
}

// After a loss, the kernel queues nothing until the queue is empty. drain empties it even if a context ends at the same time.
func TestDrainInterrupted(t *testing.T) {
	c, s := openControl(t, 4096)
	var err error
	for !errors.Is(err, unix.ENOBUFS) { // the first reads are of what there was before the loss
		for range 100 {
			c.sendControl(t)
		}
		_, err = s.Receive(c.bufs[:1], c.lens[:1])
	}
	for range 100 {
		c.sendControl(t)
	}
	require.True(t, drain(interrupted{s}, c.bufs[:1], c.lens[:1]))
	c.sendControl(t)
	n, err := s.Receive(c.bufs, c.lens)
	require.NoError(t, err)
	m, _, err := nextMessage(c.bufs[0][:c.lens[0]])
	require.NoError(t, err)
	require.Equal(t, []any{1, c.seq}, []any{n, m.seq})
}

// If a socket is closed while a request begins, the error is net.ErrClosed.
func TestClosedMeanwhile(t *testing.T) {
	c, s := openControl(t, 1<<16)
	require.NoError(t, s.Close())
	require.ErrorIs(t, c.do(context.Background(), "ask", request{}, nil), net.ErrClosed)
	require.ErrorIs(t, s.Join(1), net.ErrClosed)
}

// endless is a socket whose queue is never empty. It counts the calls of Receive.
type endless struct {
	Socket
	calls int
}

func (*endless) SetDeadline(time.Time) error { return nil }

func (e *endless) Receive(bufs [][]byte, lengths []int) (int, error) {
	e.calls++
	return len(bufs), nil
}

func TestDrainEndless(t *testing.T) {
	s := &endless{}
	require.False(t, drain(s, make([][]byte, 8), make([]int, 8)))
	require.Equal(t, drainReceives, s.calls)
}

// stalling is a socket of a process that gets no CPU time for a while before each system call.
type stalling struct {
	Socket
	stall time.Duration
}

func (s stalling) Send(messages []byte) error {
	time.Sleep(s.stall)
	return s.Socket.Send(messages)
}

func (s stalling) Receive(bufs [][]byte, lengths []int) (int, error) {
	time.Sleep(s.stall)
	return s.Socket.Receive(bufs[:1], lengths[:1]) // so that even a short listing takes several calls
}

// The kernel has lost nothing if the timeout passes while this process stalls.
func TestStallIsNoTimeout(t *testing.T) {
	c, s := openControl(t, 1<<16)
	c.cfg.Timeout = time.Millisecond
	c.sock = stalling{s, 10 * time.Millisecond}

	// The controller lists its families as the datapath lists its vports.
	r := request{family: family{id: controllerID, version: controllerVersion}, cmd: getFamily, body: func(e *nla.Encoder) {
		e.B = e.B[:len(e.B)-datapathIndexLen]
		e.String(familyName, "nlctrl")
	}}
	list, err := c.dump(t.Context(), "list", r)
	require.NoError(t, err)
	require.NotEmpty(t, list)

	require.NoError(t, c.do(t.Context(), "get", r, nil))
}

// Messages that never stop must not keep a request from ending.
func TestReceiveEndless(t *testing.T) {
	c := newConn(Config{Timeout: time.Nanosecond}.withDefaults(), &endless{}, 1)
	end, err := c.begin(t.Context())
	require.NoError(t, err)
	defer end()

	err = c.receive(t.Context(), func(message) (bool, error) { return false, nil })
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
}
