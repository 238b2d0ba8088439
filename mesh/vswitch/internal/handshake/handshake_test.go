package handshake

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// exchange runs a handshake from peer 1 to peer 2, which believes that the stream comes from dialler.
func exchange(t *testing.T, a, b Hello, dialler peer.Name) (ra, rb Result, err error) {
	near, far := net.Pipe()
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	done := make(chan error)
	go func() {
		var err error
		rb, err = NewStream(far).Exchange(b, 2, dialler, false)
		done <- err
	}()
	ra, err = NewStream(near).Exchange(a, 1, 2, true)
	err = errors.Join(err, <-done)
	return ra, rb, err
}

func TestExchange(t *testing.T) {
	a := Hello{Overlays: []string{"x", "y", "z"}, Encrypted: true, AllowDirect: true}
	b := Hello{Overlays: []string{"z", "y"}, Encrypted: true, Kernel: true, Sparse: true, Tunnel: netip.MustParseAddrPort("192.0.2.1:6783")}
	ra, rb, err := exchange(t, a, b, 1)
	require.NoError(t, err)
	require.NotNil(t, ra.Key)
	require.Equal(t, Result{Remote: b, Overlay: "y", ID: rb.ID, Key: rb.Key}, ra)
	require.Equal(t, Result{Remote: a, Overlay: "y", ID: ra.ID, Key: ra.Key}, rb)

	again, other, err := exchange(t, a, b, 3)
	require.NoError(t, err)
	require.NotEqual(t, ra.Key, again.Key, "keys are ephemeral")
	require.NotEqual(t, again.Key, other.Key, "keys are bound to the names")

	_, _, err = exchange(t, a, Hello{Overlays: []string{"w"}, Encrypted: true}, 1)
	require.ErrorIs(t, err, errors.ErrUnsupported)

	b.Encrypted = false
	_, _, err = exchange(t, a, b, 1)
	require.ErrorContains(t, err, "only one of the peers has a password")

	a.Encrypted = false
	ra, _, err = exchange(t, a, b, 1)
	require.NoError(t, err)
	require.Nil(t, ra.Key)
}

// script is a connection that reads fixed data and discards what is written.
type script struct {
	net.Conn
	data io.Reader
}

func (s script) Read(b []byte) (int, error)     { return s.data.Read(b) }
func (script) Write(b []byte) (int, error)      { return len(b), nil }
func (script) SetWriteDeadline(time.Time) error { return nil }
func (script) Close() error                     { return nil }

func FuzzStream(f *testing.F) {
	own := Hello{Overlays: []string{"x"}, Encrypted: true, Tunnel: netip.MustParseAddrPort("[2001:db8::1]:6783")}
	hello := own.encode(bytes.Repeat([]byte{9}, keyLen))
	f.Add(append(append([]byte{0, byte(len(hello)), typeHello}, hello...), 0, 2, typeControl, 1, 2, 0, 1, typeKernel, 1, 0, 0, typeControl))
	f.Add(append([]byte{0, byte(len(hello)), typeHello}, own.encode(make([]byte, keyLen))...))
	f.Add([]byte{255, 255, typeHello})
	f.Fuzz(func(t *testing.T, data []byte) {
		s := NewStream(script{data: bytes.NewReader(data)})
		if r, err := s.Exchange(own, 1, 2, false); err == nil {
			require.Equal(t, "x", r.Overlay)
			require.Error(t, s.Serve(func(byte, []byte) {}, func(byte, []byte) {}, func(bool) {}))
		}
	})
}

// Release 0.9 withholds its kernel flag from a peer that does not set bit 4.
func TestHelloAlwaysHasBit4(t *testing.T) {
	require.EqualValues(t, 1<<4, Hello{}.encode(make([]byte, keyLen))[0])
}
