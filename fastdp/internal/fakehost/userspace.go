package fakehost

import (
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/mesh/overlay"
)

// tap is the port of a Host.
type tap struct {
	Handle
	name  string
	mtu   int
	queue *Queue[[]byte]
	path  dataPath
}

var _ overlay.RequeuingPort = (*tap)(nil)

func (t *tap) Name() string { return t.name }
func (t *tap) MTU() int     { return t.mtu }

func (t *tap) Read(bufs [][]byte, sizes []int) (n int, err error) {
	for n == 0 && err == nil && len(bufs) > 0 {
		var frames [][]byte
		frames, err = t.queue.Read(t.Handle, len(bufs))
		for _, frame := range frames {
			if len(frame) <= len(bufs[n]) {
				sizes[n] = copy(bufs[n], frame)
				n++
			}
		}
	}
	return n, err
}

func (t *tap) Write(frames [][]byte) error {
	for _, frame := range frames {
		frame = slices.Clone(frame)
		err := t.Output(func() {
			if Fits(frame, t.mtu) {
				t.path.fromSwitch(frame)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *tap) Requeue(frames [][]byte) error {
	t.process.Output(func() {
		for _, frame := range frames {
			t.queue.Push(slices.Clone(frame))
		}
	})
	return nil
}

// Fits reports whether a device with an MTU forwards a frame. Like Linux, it allows for one VLAN tag.
func Fits(frame []byte, mtu int) bool {
	const vlanTag = 4
	return len(frame) >= overlay.HeaderLen && len(frame) <= overlay.HeaderLen+vlanTag+mtu
}

// userSpace is the data path of hostnet.ModeBridge, in which the program forwards all frames between hosts.
type userSpace struct{ *bridge }

func (userSpace) newDatapath(*Host, fastdp.Config) (*fastdp.Datapath, error) {
	return nil, fmt.Errorf("hostnet: no datapath in mode %s: %w", hostnet.ModeBridge, errors.ErrUnsupported)
}

func (u userSpace) fromWorkload(_ *NIC, frame []byte) {
	if !u.deliver(frame) {
		u.toSwitch(frame)
	}
}

func (u userSpace) fromSwitch(frame []byte) { u.deliver(frame) }
