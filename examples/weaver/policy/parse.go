package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// ParseConnection parses the two ends of a connection. Each end is "NAMESPACE/POD" or an IP
// address, and the destination is followed by ":PORT". The port is a number or the name of one of
// the pod's ports, optionally followed by "/udp" or "/sctp".
func (s *State) ParseConnection(from, to string) (c Connection, err error) {
	sources, _, err := s.parseEnd(from)
	if err != nil {
		return c, err
	}
	to, protocol, err := cutProtocol(to)
	if err != nil {
		return c, err
	}
	end, port := to, ""
	if before, after, found := strings.CutLast(to, ":"); found && !isAddr(to) {
		end, port = strings.Trim(before, "[]"), after
	}
	if port == "" {
		return c, fmt.Errorf("%q has no port (example: shop/web:80)", to)
	}
	destinations, pod, err := s.parseEnd(end)
	if err != nil {
		return c, err
	}
	c.Protocol = protocol
	if n, err := strconv.ParseUint(port, 10, 16); err == nil && n > 0 {
		c.Port = uint16(n)
	} else if c.Port = pod.port(port, protocol); c.Port == 0 {
		return c, fmt.Errorf("%q is neither a port from 1 to 65535 nor the name of a %s port of %s", port, protocol, end)
	}
	for _, c.Source = range sources {
		i := slices.IndexFunc(destinations, func(a netip.Addr) bool { return a.BitLen() == c.Source.BitLen() })
		if i >= 0 {
			c.Destination = destinations[i]
			return c, nil
		}
	}
	return c, fmt.Errorf("%s and %s have no addresses of the same family", from, end)
}

func isAddr(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil
}

// cutProtocol splits "x/web:80/udp". The protocol is TCP if there is none.
func cutProtocol(text string) (rest string, protocol Protocol, err error) {
	colon, slash := strings.LastIndexByte(text, ':'), strings.LastIndexByte(text, '/')
	if colon < 0 || slash < colon {
		return text, TCP, nil
	}
	for _, p := range []Protocol{TCP, UDP, SCTP} {
		if strings.EqualFold(text[slash+1:], p.String()) {
			return text[:slash], p, nil
		}
	}
	return text, TCP, fmt.Errorf("unknown protocol %q (valid: tcp, udp, sctp)", text[slash+1:])
}

// parseEnd returns the addresses of an end, and the pod that has them, or nil.
func (s *State) parseEnd(text string) ([]netip.Addr, *Pod, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		addr = addr.Unmap()
		return []netip.Addr{addr}, s.podAt(addr), nil
	}
	namespace, name, found := strings.Cut(text, "/")
	if !found {
		return nil, nil, fmt.Errorf("%q is neither an address nor a pod: want NAMESPACE/POD", text)
	}
	pod := s.pod(NamespacedName{namespace, name})
	switch {
	case pod == nil:
		return nil, nil, fmt.Errorf("there is no pod %s", text)
	case len(pod.Addrs) == 0:
		return nil, nil, fmt.Errorf("pod %s has no address of its own, so policies do not apply to it: it uses the host network, has terminated or has not started yet", text)
	}
	return pod.Addrs, pod, nil
}
