package device

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"github.com/overweave/overweave/internal/kernel/privilege"
)

// maxName is the maximum length of the name of a network device in bytes.
const maxName = 15

// CheckNames returns an error if the kernel would refuse one of the names for a network device.
func CheckNames(names ...string) error {
	for _, name := range names {
		if name == "." || name == ".." || name == "all" || name == "default" { // these would clash in /proc/sys/net
			return fmt.Errorf("invalid network device name %q: the kernel reserves it", name)
		}

		// The kernel reads a name as Latin-1, in which 0xa0 is a space. That byte is also a part of "à" in UTF-8.
		forbidden := strings.ContainsAny(name, " \t\n\v\f\r\x00/:%") || strings.IndexByte(name, 0xa0) >= 0
		if name == "" || len(name) > maxName || forbidden {
			return fmt.Errorf("invalid network device name %q: want 1 to %d bytes without spaces, slashes, colons or percent signs", name, maxName)
		}
	}
	return nil
}

func checkMAC(mac net.HardwareAddr) error {
	if mac != nil && (len(mac) != 6 || mac[0]&1 != 0 || [6]byte(mac) == [6]byte{}) {
		return fmt.Errorf("invalid MAC address %q: want a unicast Ethernet address", mac)
	}
	return nil
}

// CheckAddresses returns an error unless an interface can have all of the addresses.
func CheckAddresses(addrs ...netip.Prefix) error {
	for _, addr := range addrs {
		if !addr.IsValid() || is6(addr) && !unicast6(addr.Addr()) {
			return fmt.Errorf("invalid address %s: want a unicast IP address with a prefix length", addr)
		}
	}
	return nil
}

func is6(p netip.Prefix) bool { return p.Addr().Is6() }

func unicast6(addr netip.Addr) bool { return addr.Is6() && !addr.Is4In6() && addr.IsGlobalUnicast() }

func checkGateways(v4, v6 netip.Addr) error {
	switch {
	case v4.IsValid() && !v4.Is4():
		return fmt.Errorf("invalid gateway %s: want an IPv4 address", v4)
	case v6.IsValid() && (!v6.Is6() || v6.Is4In6() || v6.IsMulticast()):
		return fmt.Errorf("invalid gateway %s: want an IPv6 address", v6)
	}
	return nil
}

// failed adds the failed operation to an error. It returns nil if err is nil.
func failed(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, syscall.ENODEV) { // it was removed after it was found
		err = ErrNoDevice
	}
	return privilege.Wrap(err, fmt.Sprintf(format, args...))
}
