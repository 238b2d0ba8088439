package fastdp

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TestRefusedLinks checks that Prepare refuses connections between whose addresses no tunnel is possible.
func TestRefusedLinks(t *testing.T) {
	d, err := New(Config{Self: testbed.Self, Forwarder: vswitch.NewForwarder(testbed.Self)})
	require.NoError(t, err)
	good := overlay.Params{
		Self: testbed.Self, Remote: testbed.NameB, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(testbed.AddrB), Outbound: true,
		SendControl: func(byte, []byte) error { return nil }, Report: func(overlay.Event) {}, Receive: func([]overlay.Frame) {},
	}
	l, err := d.Overlays()[0].Prepare(good)
	require.NoError(t, err)
	l.Close()
	zoned := good
	zoned.Local = testbed.AddrPort(netip.MustParseAddr("fe80::1%eth0"))
	zoned.RemoteAddr = testbed.AddrPort(netip.MustParseAddr("fe80::2%eth0"))
	_, err = d.Overlays()[0].Prepare(zoned)
	require.ErrorIs(t, err, ErrNoAddress)
	mixed := good
	mixed.RemoteAddr = testbed.AddrPort(netip.MustParseAddr("fd00::2"))
	_, err = d.Overlays()[0].Prepare(mixed)
	require.ErrorIs(t, err, ErrNoAddress)
	last := good
	last.RemoteAddr = netip.AddrPortFrom(testbed.AddrB, 65535)
	_, err = d.Overlays()[0].Prepare(last)
	require.ErrorIs(t, err, ErrNoAddress)
	_, err = d.Overlay().Prepare(zoned)
	require.ErrorIs(t, err, ErrNoAddress)
}

// TestProtectorErr checks that the refusal of an encrypted link names the reason why there is no Protector.
func TestProtectorErr(t *testing.T) {
	cause := errors.New("the kernel has no ESP")
	d, err := New(Config{Self: testbed.Self, Forwarder: vswitch.NewForwarder(testbed.Self), ProtectorErr: cause})
	require.NoError(t, err)

	_, err = d.Overlay().Prepare(overlay.Params{
		Self: testbed.Self, Remote: testbed.NameB, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(testbed.AddrB),
		SendControl: func(byte, []byte) error { return nil }, Report: func(overlay.Event) {}, Receive: func([]overlay.Frame) {},
		Key: new([32]byte),
	})
	require.ErrorIs(t, err, ErrNoProtector)
	require.ErrorIs(t, err, cause)
}
