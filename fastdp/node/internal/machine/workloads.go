package machine

import (
	"errors"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/device"
)

// The kernel removes the interfaces of a namespace some time after its last process has exited.
const (
	TeardownTime = 2 * time.Second // the usual maximum
	TeardownPoll = 20 * time.Millisecond
)

// Present reports whether the interface of an attachment exists now. If the kernel cannot tell, Present reports
// true, so that the addresses are not given away.
func (m *Machine) Present(att store.Attachment) bool {
	if att.Port == "" {
		return false
	}
	link, err := m.Lookup(att.Port)
	return link.Kind == "veth" || link.Kind == "tuntap" && att.TAP || err != nil && !errors.Is(err, device.ErrNoDevice)
}

// Connected returns the attachments whose interface exists.
func (m *Machine) Connected(list []store.Attachment) ([]store.Attachment, error) {
	if len(list) == 0 {
		return nil, nil
	}
	links, err := m.ReadLinks()
	return slices.DeleteFunc(slices.Clone(list), func(att store.Attachment) bool { return !links.Port(att.Port) }), err
}

// Running is like Connected, but first waits for the kernel to remove the interfaces of containers that have exited.
func (m *Machine) Running(list []store.Attachment) ([]store.Attachment, error) {
	exited := func(att store.Attachment) bool { return !att.TAP && !att.IsHost() && m.NetNSGone(att.NetNS) }
	for end := time.Now().Add(TeardownTime); ; time.Sleep(TeardownPoll) {
		running, err := m.Connected(list)
		if err != nil || !slices.ContainsFunc(running, exited) || time.Now().After(end) {
			return running, err
		}
	}
}
