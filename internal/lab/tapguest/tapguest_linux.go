package tapguest

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
)

// A Guest is a virtual machine. Its methods must not be called concurrently.
type Guest struct {
	card    device.Settings
	ns      *lab.Namespace
	inside  *os.File
	outside atomic.Pointer[os.File]
	copiers sync.WaitGroup
}

// New gives a namespace an interface, which stays down until Configure.
func New(ns *lab.Namespace, iface string, mac net.HardwareAddr) (*Guest, error) {
	inside, err := Open(ns, iface)
	if err != nil {
		return nil, err
	}
	g := &Guest{card: device.Settings{Name: iface, MAC: mac}, ns: ns, inside: inside}
	g.copiers.Go(func() { copyFrames(inside, g.outside.Load) })
	return g, nil
}

// Configure brings the interface up, and adds and announces its addresses.
func (g *Guest) Configure(mtu int, addrs ...netip.Prefix) error {
	g.card.MTU = mtu
	return g.ns.Do(func() error {
		_, err := device.Configure(g.card)
		for _, addr := range addrs {
			if err == nil {
				_, err = device.AddAddress(g.card.Name, addr)
			}
		}
		return err
	})
}

// Plug connects the guest to a device from [Open], and closes its previous device. As in a live
// migration, the guest notices nothing.
func (g *Guest) Plug(tap *os.File) {
	_ = g.outside.Swap(tap).Close() // there may be no previous device
	g.copiers.Go(func() { copyFrames(tap, func() *os.File { return g.inside }) })
}

// SendRARP announces the guest as QEMU does after a migration.
func (g *Guest) SendRARP() error {
	const broadcast, request = "\xff\xff\xff\xff\xff\xff", "\x80\x35\x00\x01\x08\x00\x06\x04\x00\x03"
	mac, noAddr := []byte(g.card.MAC), make([]byte, 4)
	_, err := g.outside.Load().Write(slices.Concat([]byte(broadcast), mac, []byte(request), mac, noAddr, mac, noAddr))
	return err
}

// Close closes both devices.
func (g *Guest) Close() error {
	defer g.copiers.Wait()
	_ = g.outside.Load().Close() // there may be no device
	return g.inside.Close()
}

func copyFrames(from *os.File, to func() *os.File) {
	for frame := make([]byte, 1<<16); ; {
		n, err := from.Read(frame)
		if err != nil {
			return
		}
		_, _ = to().Write(frame[:n]) // a device that is missing or down loses frames
	}
}

// Open opens a TAP device in a namespace, or in this process's namespace if ns is nil.
func Open(ns *lab.Namespace, name string) (tap *os.File, err error) {
	if ns == nil {
		return openTAP(name)
	}
	err = ns.Do(func() (err error) {
		tap, err = openTAP(name)
		return err
	})
	return tap, err
}

func openTAP(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}
