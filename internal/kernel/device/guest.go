package device

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"slices"
)

// maxQueues is the kernel's limit for the queues of a TAP device, MAX_TAP_QUEUES.
const maxQueues = 256

// GuestOptions are the options of a virtual machine's TAP device. hostnet.Attachment documents them.
type GuestOptions struct {
	DHCP   bool // only validated by this package
	Owner  int  // a user ID, or 0 for the user of this process
	Queues int  // 0 if the caller has no preference

	Existing bool // another program has created the device, and has chosen its owner and its queues
}

// Check returns an error if an option is invalid. tap says whether the attachment has a TAP device.
func (o GuestOptions) Check(tap bool) error {
	const maxUser = math.MaxUint32 - 1 // the next value means "no user", so anybody could open the device
	switch {
	case !tap && o != GuestOptions{}:
		return errors.New("DHCP, an owner, queues and an existing device require a TAP device")
	case o.Owner < 0 || int64(o.Owner) > maxUser:
		return fmt.Errorf("invalid owner %d: not a user ID", o.Owner)
	case o.Queues < 0 || o.Queues > maxQueues:
		return fmt.Errorf("invalid number of queues %d (valid: 1 to %d)", o.Queues, maxQueues)
	}
	return nil
}

// CheckChange returns an error that wraps [ErrAttached] if o asks for something that a device with
// the existing options cannot provide. Changing a TAP device requires opening it, which fails while
// a hypervisor uses it.
func (o GuestOptions) CheckChange(existing GuestOptions) error {
	switch {
	case o.Existing:
	case o.Owner != 0 && o.Owner != existing.user():
		return fmt.Errorf("%w with a TAP device of user %d; detach it first", ErrAttached, existing.user())
	case o.Queues > 1 && existing.Queues <= 1:
		return fmt.Errorf("%w with a single-queue TAP device; detach it first", ErrAttached)
	case o.Queues == 1 && existing.Queues > 1:
		return fmt.Errorf("%w with a multi-queue TAP device; detach it first", ErrAttached)
	}
	return nil
}

// user returns the ID of the user who owns the device.
func (o GuestOptions) user() int { return cmp.Or(o.Owner, os.Geteuid()) }

func (a Attachment) checkGuest() error {
	if err := a.Guest.Check(a.TAP); err != nil {
		return fmt.Errorf("attach %s: %w", a.HostName, err)
	}
	if a.Guest.DHCP && !slices.ContainsFunc(a.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() }) {
		return fmt.Errorf("attach %s: DHCP requires an IPv4 address", a.HostName)
	}
	return nil
}
