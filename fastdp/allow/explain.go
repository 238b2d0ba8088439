package allow

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// checkPunctuation refuses the notations of other tools, which would otherwise fail later with a misleading cause.
func checkPunctuation(entry string) error {
	switch i := strings.IndexAny(entry, ";|&+"); {
	case strings.Contains(entry, "://"):
		return errors.New("write a name and a port instead of a URL")
	case i >= 0:
		return fmt.Errorf("invalid character %q; separate rules with commas or spaces", entry[i])
	case strings.HasPrefix(entry, "!"):
		return errNoNegation
	case entry == "[" || entry == "]" || entry == "[]" || entry == "-":
		return errors.New(`a list is one text such as "web:80,db" or "none", and not an array`)
	}
	return nil
}

// explainPeer returns the reason why a peer with a colon, a slash or a bracket is not a valid address or prefix.
func explainPeer(peer string) error {
	inner, after, bracketed := cutBrackets(peer)
	switch {
	case !bracketed && strings.ContainsAny(peer, "[]"):
		return errors.New("unmatched bracket; brackets enclose only an IPv6 address or prefix")
	case !bracketed:
		return explainAddress(peer)
	case strings.HasPrefix(after, ":"):
		return errSeveralPorts
	case after != "" && after[0] != '/':
		return fmt.Errorf(`invalid text %.20q after the bracket; a port needs a colon, as in "[2001:db8::1]:443"`, after)
	case !strings.Contains(inner, ":") && !isAddress(inner):
		return errors.New("brackets enclose only an IPv6 address or prefix")
	}
	return explainAddress(inner + after)
}

var errSeveralPorts = errors.New(`a rule has one port or range, as in "web:80,web:443" or "web:8000-8080"`)

func explainAddress(peer string) error {
	host, length, hasLength := strings.Cut(peer, "/")
	first, _, hasColon := strings.Cut(host, ":")
	addr, err := netip.ParseAddr(host)
	switch last := strings.LastIndexByte(host, ':'); {
	case err == nil && addr.Zone() != "":
		return errors.New("invalid IP address: a rule cannot have a zone")
	case err == nil && strings.Contains(length, ":"):
		return errSeveralPorts
	case err == nil:
		return fmt.Errorf("invalid IP address or prefix: the length after the slash is a number from 0 to %d, and a port follows a colon", addr.BitLen())
	case !hasColon && hasLength && checkName(host) == nil, host == anyPeer:
		return errors.New(`a name has no prefix length; a port follows a colon, as in "db:5432/tcp"`)
	case !hasColon:
		return errors.New("invalid IP address or prefix")
	case strings.Contains(host[:last], ":") && isAddress(host[:last]):
		return errors.New(`an IPv6 address needs brackets before a port, as in "[2001:db8::1]:443"`)
	case protocols[first] != 0 || strings.Count(host, ":") == 2 && protocols[host[last+1:]] != 0:
		return errors.New(`the protocol follows a slash at the end, as in "db:53/udp"`)
	case strings.Count(host, ":") <= 3 && !strings.Contains(host, "::"), strings.Trim(first, "0123456789abcdef") != "":
		return errSeveralPorts
	}
	return errors.New("invalid IP address or prefix")
}

func isAddress(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil
}
