package device

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// This file handles the TAP devices that a hypervisor has created. We take such a device for as long
// as its guest is attached, and then release it instead of deleting it.
//
// A taken device has the same alias as our own TAP devices, so its guest is served and protected in
// the same way. The mark that forbids deletion is an alternative name, which needs Linux 5.5.

// takenPrefix starts the alternative name of a taken device. The device's index makes the name unique.
const takenPrefix = "overweave-existing-"

// takenMark returns the alternative name that marks a taken device, or "" for any other device.
func takenMark(link netlink.Link) string {
	for _, name := range link.Attrs().AltNames {
		if strings.HasPrefix(name, takenPrefix) {
			return name
		}
	}
	return ""
}

// CheckExisting returns the reason why [AttachTAP] would refuse an attachment with an existing
// device, or nil. It changes nothing.
func CheckExisting(a Attachment) error {
	_, err := a.findExisting()
	return failed(err, "attach TAP device %s", a.HostName)
}

// findExisting returns the device that a names, if a may take it or has taken it already.
func (a Attachment) findExisting() (netlink.Link, error) {
	link, err := linkByName(a.HostName)
	if errors.Is(err, ErrNoDevice) {
		// Callers take ErrNoDevice for a missing bridge, and would wait for its repair.
		return nil, errors.New("the device does not exist; the hypervisor must create it first")
	}
	if err != nil {
		return nil, err
	}

	l := describe(link)
	if l.Name != a.HostName { // rules match only the primary name
		return nil, fmt.Errorf("this is an alternative name; use %s", l.Name)
	}
	if !isTAP(link) {
		return nil, errors.New("it is not a TAP device")
	}

	owner, _ := l.Made()
	switch {
	case owner == "":
		return link, a.checkUnused(link)
	case owner != a.Owner || takenMark(link) == "":
		return nil, fmt.Errorf("%w: the device belongs to bridge %s", ErrAttached, owner)
	case a.MAC != nil && !bytes.Equal(a.MAC, l.Guest()):
		return nil, fmt.Errorf("%w with the MAC address %s; detach it first", ErrAttached, l.Guest())
	}
	return link, nil
}

// checkUnused returns an error if a device connects its guest to some other network. The name may
// be a mistake, and taking the device would then move an unrelated guest into the overlay.
func (a Attachment) checkUnused(link netlink.Link) error {
	if index := link.Attrs().MasterIndex; index != 0 {
		master, err := LookupIndex(index)
		if err != nil {
			return err
		}
		if master.Name != a.Bridge {
			return fmt.Errorf("it is a port of %s; run \"ip link set %s nomaster\" first", master.Name, a.HostName)
		}
	}

	addrs4, err4 := addresses(link)
	addrs6, err6 := addresses6(link)
	if addrs := slices.Concat(addrs4, addrs6); len(addrs) > 0 {
		return fmt.Errorf("the host has the address %s on it; remove that address first", addrs[0])
	}
	return errors.Join(err4, err6)
}

// takeTAP finds and marks an existing device. The device gets our alias only after its protection,
// because a restarted daemon connects every device with that alias to the bridge.
func (at *attacher) takeTAP() (guest net.HardwareAddr, err error) {
	if at.host, err = at.findExisting(); err != nil {
		return nil, err
	}
	if guest := describe(at.host).Guest(); guest != nil {
		return guest, nil
	}

	if err := at.forgetPreviousOwners(at.Addresses); err != nil {
		return nil, err
	}
	if takenMark(at.host) == "" {
		err := netlink.LinkAddAltName(at.host, fmt.Sprint(takenPrefix, at.host.Attrs().Index))
		if errors.Is(err, unix.EOPNOTSUPP) {
			return nil, fmt.Errorf("an existing device needs Linux 5.5: %w", err)
		}
		if err != nil {
			return nil, fmt.Errorf("add an alternative name: %w", err)
		}
	}
	at.undo.add(func() error { return ReleaseTAP(at.HostName, at.Unprotect) })

	stayOut(at.HostName)
	return at.MAC, nil
}

// RemovePort is like [RemovePair], but calls [ReleaseTAP] for a TAP device that another program has created.
func RemovePort(name string, unprotect func(name string, index int) error) error {
	link, err := linkByName(name)
	if err != nil || !isTAP(link) {
		return RemovePair(name)
	}

	if owner, _ := describe(link).Made(); owner == "" || takenMark(link) != "" {
		return ReleaseTAP(name, unprotect)
	}
	return RemovePair(name)
}

// ReleaseTAP gives back a device that [AttachTAP] has taken. It disconnects the device, calls unprotect,
// and removes the alias. It does nothing if the device is missing, or is not a taken device.
func ReleaseTAP(name string, unprotect func(name string, index int) error) error {
	link, err := linkByName(name)
	if err == nil && takenMark(link) != "" {
		err = release(link, unprotect)
	}

	if errors.Is(err, ErrNoDevice) || errors.Is(err, unix.ENODEV) { // the hypervisor has deleted it
		return nil
	}
	return failed(err, "release TAP device %s", name)
}

// release removes the mark last, so it can be repeated after a crash.
func release(link netlink.Link, unprotect func(name string, index int) error) error {
	l := describe(link)
	if err := Disconnect(l); err != nil {
		return err
	}
	if err := unprotect(l.Name, l.Index); err != nil {
		return err
	}
	if err := netlink.LinkSetAlias(link, ""); err != nil {
		return err
	}
	return netlink.LinkDelAltName(link, takenMark(link))
}

// Disconnect takes a device down and off its bridge. If the device stayed up, its frames would reach
// the host's IP stack, which may route them into the overlay. It is no error if the device has disappeared.
func Disconnect(l Link) error {
	err := netlink.LinkSetDown(handleOf(l))
	if err == nil && l.Master != 0 {
		err = netlink.LinkSetNoMaster(handleOf(l))
	}

	if errors.Is(err, unix.ENODEV) {
		return nil
	}
	return failed(err, "disconnect %s", l.Name)
}
