package mesh

import (
	"encoding/base32"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// hostSuffix ends every result of StreamAddr.Host. The top-level domain "alt" is reserved for names
	// outside the DNS, so a client that uses the wrong dialer cannot reach a stranger's server.
	hostSuffix = ".mesh.alt"
	// encodedPrefix marks a service name in base32, which survives a change of letter case.
	encodedPrefix = "x--"
	// maxLabel is the length limit of one label of a host name.
	maxLabel = 63
)

var serviceEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// A StreamAddr is the address of a listener or of one end of a stream. Both ends of a stream report the
// service that was dialed.
type StreamAddr struct {
	Peer    peer.Name
	Service string
}

// Network returns "mesh".
func (StreamAddr) Network() string { return "mesh" }

// String returns "[peer]:service", which [net.SplitHostPort] accepts unless the service has a colon.
// In a URL, use [StreamAddr.Host] instead.
func (a StreamAddr) String() string { return net.JoinHostPort(a.Peer.String(), a.Service) }

// Host returns the address as a host name, such as "web.0a0000000001.mesh.alt", for use in a URL, a gRPC
// target or a TLS certificate. The name is not in the DNS; [Router.DialContext] decodes it.
//
// A service name appears unchanged if it consists of up to 63 lower-case letters, digits and single
// inner hyphens. Any other service name is encoded. If it is longer than 140 bytes, the result exceeds
// the 253 bytes of a DNS name, which net/http accepts but other libraries may not.
func (a StreamAddr) Host() string {
	return fmt.Sprintf("%s.%012x%s", encodeService(a.Service), uint64(a.Peer), hostSuffix)
}

// encodeService returns one or more labels of a host name.
func encodeService(service string) string {
	if isPlainLabel(service) {
		return service
	}

	encoded := serviceEncoding.AppendEncode([]byte(encodedPrefix), []byte(service))
	var labels []string
	for label := range slices.Chunk(encoded, maxLabel) {
		labels = append(labels, string(label))
	}
	return strings.Join(labels, ".")
}

// isPlainLabel reports whether a service name needs no encoding. It rejects double hyphens, which
// could be mistaken for encodedPrefix or for Punycode.
func isPlainLabel(service string) bool {
	for word := range strings.SplitSeq(service, "-") {
		if word == "" || strings.Trim(word, "abcdefghijklmnopqrstuvwxyz0123456789") != "" {
			return false
		}
	}
	return len(service) <= maxLabel
}

// parseStreamAddr parses a result of StreamAddr.String, or a result of StreamAddr.Host with an optional port.
func parseStreamAddr(address string) (StreamAddr, error) {
	parse := parseHost
	if strings.HasPrefix(address, "[") {
		parse = parseBracketed
	}

	addr, ok := parse(address)
	if !ok {
		return StreamAddr{}, &net.AddrError{
			Addr: address,
			Err:  "not a mesh address; use StreamAddr.Host, without an HTTP proxy",
		}
	}
	return addr, nil
}

// parseBracketed parses "[peer]:service". Unlike net.SplitHostPort, it accepts any service name.
func parseBracketed(address string) (StreamAddr, bool) {
	text, service, found := strings.Cut(address[1:], "]:")
	name, err := peer.Parse(text)

	// peer.Parse also accepts short forms, which would turn the IPv6 address [::1]:80 into a peer.
	ok := found && err == nil && strings.EqualFold(text, name.String())
	return StreamAddr{name, service}, ok
}

// parseHost parses a result of StreamAddr.Host. It ignores letter case, a trailing dot and a port.
func parseHost(address string) (StreamAddr, bool) {
	host := strings.ToLower(strings.TrimSpace(address))
	if withoutPort, _, err := net.SplitHostPort(host); err == nil {
		host = withoutPort
	}
	host = strings.TrimSuffix(host, ".")

	labels := strings.Split(strings.TrimSuffix(host, hostSuffix), ".")
	last := len(labels) - 1
	name, err := strconv.ParseUint(labels[last], 16, 8*peer.NameSize)
	if err != nil {
		return StreamAddr{}, false
	}

	service := strings.Join(labels[:last], "")
	if encoded, ok := strings.CutPrefix(service, encodedPrefix); ok {
		decoded, err := serviceEncoding.DecodeString(encoded)
		if err != nil {
			return StreamAddr{}, false
		}
		service = string(decoded)
	}

	// Encoding the result again checks the suffix, and gives each address exactly one host name.
	addr := StreamAddr{peer.Name(name), service}
	return addr, addr.Peer.IsValid() && addr.Host() == host
}
