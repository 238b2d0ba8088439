package device

import "github.com/vishvananda/netlink"

// SetHairpin changes [Settings.Hairpin] for a device that is already a port of a Linux bridge.
func SetHairpin(port string, on bool) error {
	link, err := linkByName(port)
	if err == nil {
		err = netlink.LinkSetHairpin(link, on)
	}
	return failed(err, "setting the hairpin mode of %s", port)
}
