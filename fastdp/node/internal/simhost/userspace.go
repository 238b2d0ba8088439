package simhost

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh/overlay"
)

// tapName is the name of the device between the kernel and the daemon's switch.
const tapName = "vethwe-tap"

// tap implements overlay.Port for a process.
type tap struct{ handle }

var _ overlay.RequeuingPort = tap{}

func (tap) Name() string { return tapName }
func (tap) MTU() int     { return fastdp.DefaultMTU }

func (t tap) Read(bufs [][]byte, sizes []int) (int, error) {
	frames, err := t.process.sockets.tap.read(t.handle, len(bufs))
	for i, frame := range frames {
		sizes[i] = copy(bufs[i], frame)
	}
	return len(frames), err
}

func (t tap) Write(frames [][]byte) error {
	for _, frame := range frames {
		frame = slices.Clone(frame)
		if err := t.write(func() { t.process.kernel.path.fromSwitch(frame) }); err != nil {
			return err
		}
	}
	return nil
}

func (t tap) Requeue(frames [][]byte) error {
	t.process.output(func() {
		for _, frame := range frames {
			t.process.sockets.tap.push(frame)
		}
	})
	return nil
}

// userSpace is the data path of hostnet.ModeBridge, in which the daemon forwards all frames between hosts.
type userSpace struct{ *kernel }

func (userSpace) newDatapath(*process, fastdp.Config) (*fastdp.Datapath, error) {
	return nil, errors.ErrUnsupported
}

func (u userSpace) fromWorkload(frame []byte) {
	if !u.bridge.deliver(frame) {
		u.toSwitch(frame)
	}
}

func (u userSpace) fromSwitch(frame []byte)     { u.bridge.deliver(frame) }
func (userSpace) fromTunnel(netip.Addr, []byte) {}
