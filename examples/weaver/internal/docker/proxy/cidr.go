package proxy

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// Addresses are the addresses that a container asks for.
type Addresses struct {
	Fixed   []netip.Prefix
	Subnets []netip.Prefix // one address is allocated in each; a zero prefix is the default subnet
}

// variable is the environment variable with which a container chooses its addresses.
const variable = "WEAVE_CIDR="

// Wanted returns the addresses that a container requests. ok is false if the container opts out of
// the overlay, or if it uses the host's network, another container's network or a user-defined
// network.
func Wanted(networkMode string, env []string, byDefault bool) (a Addresses, ok bool, err error) {
	switch networkMode {
	case "", "default", "bridge", "none":
	default:
		return a, false, nil
	}
	text, given := "", false
	for _, v := range env {
		if value, found := strings.CutPrefix(v, variable); found && !given {
			text, given = value, true
		}
	}
	words := strings.Fields(text)
	switch {
	case !given && !byDefault, len(words) == 1 && words[0] == "none":
		return a, false, nil
	case len(words) == 0:
		return Addresses{Subnets: make([]netip.Prefix, 1)}, true, nil
	}
	for _, word := range words {
		subnet, isSubnet := strings.CutPrefix(word, "net:")
		var p netip.Prefix
		switch {
		case subnet == "default" && isSubnet:
		case isSubnet:
			p, err = userinput.AnySubnet(subnet)
		default:
			p, err = userinput.AnyAddress(strings.TrimPrefix(word, "ip:"), netip.Prefix{})
		}
		if err != nil {
			return a, false, fmt.Errorf("%s%s: %w", variable, text, err)
		}
		if isSubnet {
			a.Subnets = append(a.Subnets, p)
		} else {
			a.Fixed = append(a.Fixed, p)
		}
	}
	return a, true, nil
}
