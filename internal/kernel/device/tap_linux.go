package device

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/prereq"
)

// AttachTAP connects a virtual machine to a bridge with a persistent TAP device named a.HostName, and
// returns the guest's MAC address. That is a.MAC, unless an earlier call has created the device with
// another address. a.MAC and a.Owner are required, and the fields for settings in a container are ignored.
//
// With a.Guest.Existing, AttachTAP takes a device that another program has created; see [CheckExisting].
//
// If AttachTAP fails, it removes the device that it has created, or releases the device that it has taken.
// The error wraps [ErrAttached] if any other device has the name or if the device does not fit a.Guest,
// and [ErrNoDevice] if the bridge does not exist.
func AttachTAP(a Attachment) (net.HardwareAddr, error) {
	bridge, err := a.master()
	if err != nil {
		return nil, err
	}
	a.PortMTU = cmp.Or(a.PortMTU, a.MTU)
	at := attacher{Attachment: a, bridge: bridge}

	if a.Guest.Existing {
		at.MAC, err = at.takeTAP()
	} else {
		at.MAC, err = at.ensureTAP()
	}
	if err == nil {
		err = at.join()
	}
	if err != nil {
		return nil, failed(errors.Join(err, at.undo.run()), "attach TAP device %s", a.HostName)
	}
	return at.MAC, nil
}

// ensureTAP creates the device, unless an earlier call has done so.
func (at *attacher) ensureTAP() (guest net.HardwareAddr, err error) {
	at.host, err = linkByName(at.HostName)
	if errors.Is(err, ErrNoDevice) {
		err = at.createTAP()
	}
	if err != nil {
		return nil, err
	}

	l := describe(at.host)
	owner, _ := l.Made()
	usedElsewhere := owner != at.Owner && l.Master != 0
	if l.Guest() == nil || usedElsewhere {
		return nil, fmt.Errorf("%w: another device has this name", ErrAttached)
	}
	return l.Guest(), at.Guest.CheckChange(optionsOf(at.host))
}

// optionsOf returns the options with which a TAP device was created. The kernel knows only whether
// the device has several queues, because the hypervisor determines their number.
func optionsOf(link netlink.Link) (o GuestOptions) {
	if tap, ok := link.(*netlink.Tuntap); ok {
		o.Owner = int(tap.Owner)
		if tap.Flags&netlink.TUNTAP_MULTI_QUEUE != 0 {
			o.Queues = maxQueues
		}
	}
	return o
}

// createTAP creates the device. It becomes persistent last, so a crash cannot leave a device behind that
// lacks the alias by which the next run recognizes it.
func (at *attacher) createTAP() error {
	if err := at.forgetPreviousOwners(at.Addresses); err != nil {
		return err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return prereq.Explain(&os.PathError{Op: "open", Path: "/dev/net/tun", Err: err}, prereq.Guests)
	}
	defer unix.Close(fd)
	request, err := unix.NewIfreq(at.HostName)
	if err != nil {
		return err
	}
	flags := uint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_TUN_EXCL)
	if at.Guest.Queues > 1 {
		flags |= unix.IFF_MULTI_QUEUE
	}
	request.SetUint16(flags)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return err
	}
	// Any user can open a TAP device that has no owner, and would then be on the overlay.
	if err := unix.IoctlSetInt(fd, unix.TUNSETOWNER, at.Guest.user()); err != nil {
		return fmt.Errorf("set owner %d: %w", at.Guest.user(), err)
	}
	stayOut(at.HostName)
	link, err := linkByName(at.HostName)
	if err != nil {
		return err
	}
	link.Attrs().Alias = guestAlias(at.Owner, at.HostName, at.MAC)
	if err := netlink.LinkSetAlias(link, link.Attrs().Alias); err != nil {
		return err
	}
	at.host = link
	at.undo.add(func() error { return RemovePair(at.HostName) })
	return unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1)
}
