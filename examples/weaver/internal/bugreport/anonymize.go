package bugreport

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// anonymizer replaces addresses by others, the same ones for all hosts of a report. Only the key, which is not stored, relates them.
type anonymizer struct{ key []byte }

// address matches IPv4, IPv6 and MAC addresses, and other texts with their characters.
var address = regexp.MustCompile(`(?i)\b\d{1,3}(?:\.\d{1,3}){3}\b|[0-9a-f]*:[0-9a-f:]*:[0-9a-f]*`)

func (a anonymizer) replace(text []byte) []byte {
	if a.key == nil {
		return text
	}
	return address.ReplaceAllFunc(text, func(match []byte) []byte {
		found := match
		if bytes.HasSuffix(match, []byte(":")) && !bytes.HasSuffix(match, []byte("::")) {
			found = match[:len(match)-1] // the colon follows the address
		}
		return slices.Concat([]byte(a.other(string(found))), match[len(found):])
	})
}

// other returns the replacement of an address, and other texts as they are.
func (a anonymizer) other(text string) string {
	if mac := parseMAC(text); mac != nil {
		return net.HardwareAddr(append([]byte{2}, a.sum(mac)[:len(mac)-1]...)).String()
	}
	addr, err := netip.ParseAddr(text)
	switch {
	case err != nil, addr.IsLoopback(), addr.IsUnspecified(), addr.IsMulticast():
		return text
	case addr.Is4():
		sum := a.sum(addr.AsSlice())
		return netip.AddrFrom4([4]byte{240 | sum[0]&7, sum[1], sum[2], sum[3]}).String() // no host has such an address
	}
	sum := a.sum(addr.AsSlice())
	sum[0] = 0xfd
	return netip.AddrFrom16([16]byte(sum[:16])).String()
}

// parseMAC returns a MAC address, also of a text with one digit for some bytes, as the IDs of bridges are written; nil if it is none.
func parseMAC(text string) (mac net.HardwareAddr) {
	parts := strings.Split(text, ":")
	if len(parts) != 6 && len(parts) != 20 { // of Ethernet, and of InfiniBand
		return nil
	}
	for _, part := range parts {
		b, err := strconv.ParseUint(part, 16, 8)
		if err != nil || len(part) > 2 {
			return nil
		}
		mac = append(mac, byte(b))
	}
	return mac
}

func (a anonymizer) sum(b []byte) []byte {
	h := hmac.New(sha256.New, a.key)
	h.Write(b)
	return h.Sum(nil)
}
