package netstack

import (
	"net/netip"
	"reflect"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// This file converts addresses to gVisor's types, which exist in two shapes. The revision in our go.mod, which
// wireguard-go needs, has its own address types. Later revisions, which "go get -u" selects, use netip's types.
// The importing program chooses the revision, and no build tag reveals it, so the code must compile with both.

func protocolOf(a netip.Addr) tcpip.NetworkProtocolNumber {
	if a.Is4() || a.Is4In6() {
		return header.IPv4ProtocolNumber
	}
	return header.IPv6ProtocolNumber
}

// toAddress converts an address. The zero Addr becomes the zero Address.
func toAddress(a netip.Addr) tcpip.Address { return tcpip.AddrFromSlice(a.Unmap().AsSlice()) }

// fromAddress is the reverse of toAddress.
func fromAddress(a tcpip.Address) netip.Addr {
	addr, _ := netip.AddrFromSlice(a.AsSlice())
	return addr
}

// unmap converts a prefix of an IPv4-mapped address to IPv4, and leaves other prefixes unchanged.
func unmap(p netip.Prefix) netip.Prefix {
	addr := p.Addr().Unmap()
	return netip.PrefixFrom(addr, min(p.Bits(), addr.BitLen()))
}

// toPrefix converts an address with its prefix length, and keeps the host bits.
func toPrefix(p netip.Prefix) tcpip.AddressWithPrefix {
	latest := unmap(p)
	pinned := struct {
		Address   tcpip.Address
		PrefixLen int
	}{toAddress(latest.Addr()), latest.Bits()}

	return convertEither[tcpip.AddressWithPrefix](pinned, latest)
}

// toSubnet converts a prefix, and clears the host bits.
func toSubnet(p netip.Prefix) tcpip.Subnet {
	if latest, ok := any(unmap(p).Masked()).(tcpip.Subnet); ok {
		return latest
	}

	// The pinned type has unexported fields, so only this method can build it.
	return any(toPrefix(p)).(interface{ Subnet() tcpip.Subnet }).Subnet()
}

// toEndpointID returns the key under which gVisor finds a socket.
func toEndpointID(local, remote netip.AddrPort) stack.TransportEndpointID {
	latest := struct{ Local, Remote netip.AddrPort }{local, remote}
	pinned := struct {
		LocalPort     uint16
		LocalAddress  tcpip.Address
		RemotePort    uint16
		RemoteAddress tcpip.Address
	}{local.Port(), toAddress(local.Addr()), remote.Port(), toAddress(remote.Addr())}

	return convertEither[stack.TransportEndpointID](pinned, latest)
}

// convertEither converts the value that has the same fields as T. It panics if neither value has.
func convertEither[T, Pinned, Latest any](pinned Pinned, latest Latest) T {
	target := reflect.TypeFor[T]()

	value := reflect.ValueOf(pinned)
	if !value.CanConvert(target) {
		value = reflect.ValueOf(latest)
	}

	return value.Convert(target).Interface().(T)
}
