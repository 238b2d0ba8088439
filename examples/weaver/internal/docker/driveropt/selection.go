package driveropt

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
)

// The options with which a Docker network selects a network of the overlay.
const (
	NetworkKey = "network"         // names an isolated network; the IPAM driver has the same option
	DefaultKey = "default-network" // selects the default network
)

// A Selection is the network that the driver options of a Docker network select. At most one field is set.
type Selection struct {
	Isolated string // in lower case
	Default  bool
}

// Select parses [NetworkKey] and [DefaultKey], and ignores all other options.
func Select(options map[string]string) (s Selection, err error) {
	for key, value := range options {
		value = input.Trim(value)
		switch canonical(key) {
		case NetworkKey:
			if value == "" {
				return Selection{}, fmt.Errorf("the option %s is empty", NetworkKey)
			}
			s.Isolated = strings.ToLower(value)
		case DefaultKey:
			if s.Default, err = strconv.ParseBool(cmp.Or(value, "true")); err != nil {
				return Selection{}, fmt.Errorf("option %s: invalid value %q (valid: true, false)", DefaultKey, value)
			}
		}
	}

	if s.Default && s.Isolated != "" {
		return Selection{}, fmt.Errorf("the options %s and %s select different networks; remove one of them", NetworkKey, DefaultKey)
	}
	return s, nil
}

// IsSelection reports whether [Select] reads an option.
func IsSelection(key string) bool {
	return canonical(key) == NetworkKey || canonical(key) == DefaultKey
}

func canonical(key string) string { return strings.ToLower(input.Trim(key)) }

// No interface can have an address of these ranges: "this network" (RFC 1122) and the discard prefix (RFC 6666).
var (
	tickets4 = netip.MustParsePrefix("0.0.0.0/8")
	tickets6 = netip.MustParsePrefix("100::/64")
)

// NewTicket returns a random ticket, and the placeholder that Docker is to show as the subnet.
//
// A ticket identifies an address pool whose network the driver options select. Docker asks the IPAM driver for
// the pool before it passes those options to the network driver, and the only free value that it carries from
// one call to the other is the gateway. A ticket therefore has the form of an address.
func NewTicket(v6 bool) (ticket netip.Addr, placeholder netip.Prefix) {
	// Docker checks each pool for overlaps with the host's routes and DNS servers, except for 0.0.0.0/0.
	tickets, placeholder := tickets4, netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if v6 {
		tickets, placeholder = tickets6, tickets6
	}

	for !IsTicket(ticket) {
		raw := tickets.Addr().AsSlice()
		rand.Read(raw[tickets.Bits()/8:])
		ticket, _ = netip.AddrFromSlice(raw) // the length is that of an address
	}
	return ticket, placeholder
}

// IsTicket reports whether the gateway of a Docker network is from [NewTicket].
func IsTicket(gateway netip.Addr) bool {
	return !gateway.IsUnspecified() && (tickets4.Contains(gateway) || tickets6.Contains(gateway))
}
