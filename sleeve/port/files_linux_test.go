package port_test

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/base/descriptor"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port"
)

// TestFiles uses a packet socket on a TAP device, so each port reads the frames that the other port writes.
func TestFiles(t *testing.T) {
	labtest.RequireTAP(t)
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	tapConfig, packetConfig := port.TAPConfig{Name: "tap0"}, port.PacketConfig{Interface: "tap0"}
	var tap *port.TAP
	var packet *port.Packet
	var tapFiles, packetFiles []*os.File
	step := func(f func() error) {
		t.Helper()
		require.NoError(t, h.Do(f))
	}
	step(func() (err error) { tap, err = port.OpenTAP(tapConfig); return err })
	step(func() (err error) { packet, err = port.OpenPacket(packetConfig); return err })
	step(func() (err error) { tapFiles, err = tap.Files(); return err })
	step(func() (err error) { packetFiles, err = packet.Files(); return err })
	defer descriptor.Close(slices.Concat(tapFiles, packetFiles))
	frame := append(bytes.Repeat([]byte{2}, 12), append([]byte{0x88, 0xb5}, make([]byte, 50)...)...)
	requireFrame := func(p overlay.SegmentedPort) {
		t.Helper()
		defer time.AfterFunc(time.Minute, func() { _ = p.Close() }).Stop()
		for f := range reads(p) {
			if bytes.Equal(f.data, frame) {
				return
			}
		}
		t.Fatal("the frame was lost")
	}

	require.NoError(t, errors.Join(tap.Close(), packet.Write([][]byte{frame})))
	step(func() (err error) { tap, err = port.FileTAP(tapConfig, tapFiles); return err })
	defer tap.Close()
	requireFrame(tap)
	require.NoError(t, errors.Join(packet.Close(), tap.Write([][]byte{frame})))
	step(func() (err error) { packet, err = port.FilePacket(packetConfig, packetFiles); return err })
	defer packet.Close()
	requireFrame(packet)

	resumeTAP := func(name string, files []*os.File) error {
		return h.Do(func() error { _, err := port.FileTAP(port.TAPConfig{Name: name}, files); return err })
	}
	resumePacket := func(name string, files []*os.File) error {
		return h.Do(func() error { _, err := port.FilePacket(port.PacketConfig{Interface: name}, files); return err })
	}
	require.ErrorContains(t, resumeTAP("other", tapFiles), "belongs to device tap0")
	require.Error(t, resumeTAP("tap0", packetFiles))
	require.Error(t, resumeTAP("tap0", nil))
	require.ErrorContains(t, resumePacket("lo", packetFiles), "not bound")
	require.ErrorContains(t, resumePacket("tap0", tapFiles), "not bound")
	step(func() error { return netlink.LinkDel(&netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "tap0"}}) })
	require.Error(t, resumeTAP("tap0", tapFiles))
}
