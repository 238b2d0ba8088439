package input

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// maxAllowedAddresses limits the further addresses of one workload, because its port tests them one by one.
const maxAllowedAddresses = 32

// allowedAddress parses a further address that a workload may use, or a subnet of such addresses.
func allowedAddress(s string) (netip.Prefix, error) {
	s = Trim(s)
	p, err := netip.ParsePrefix(s)
	addr, errAddr := Addr(s)
	if errAddr == nil && addr.Zone() == "" {
		p, err = netip.PrefixFrom(addr, addr.BitLen()), nil
	}

	if err != nil {
		return netip.Prefix{}, fmt.Errorf("invalid IP address or subnet %q", s)
	}
	return p, checkAllowedAddress(p)
}

// AllowedAddresses parses a list of addresses and subnets, which are separated by commas, semicolons or white space,
// because some runtimes take the commas for themselves. A blank text gives nil, and "none" gives an empty list.
func AllowedAddresses(s string) ([]netip.Prefix, error) {
	if strings.EqualFold(Trim(s), "none") {
		return []netip.Prefix{}, nil
	}

	var list []netip.Prefix
	for field := range strings.FieldsSeq(strings.NewReplacer(",", " ", ";", " ").Replace(Trim(s))) {
		p, err := allowedAddress(field)
		if err != nil {
			return nil, err
		}
		list = append(list, p)
	}
	return CheckAllowedAddresses(list)
}

// CheckAllowedAddresses returns a sorted copy of a workload's further addresses, without duplicates. The copy
// is nil only if list is nil.
func CheckAllowedAddresses(list []netip.Prefix) ([]netip.Prefix, error) {
	list = slices.Clone(list)
	slices.SortFunc(list, netip.Prefix.Compare)
	list = slices.Compact(list)

	if len(list) > maxAllowedAddresses {
		return nil, fmt.Errorf("too many allowed addresses: the limit is %d; allow a subnet instead", maxAllowedAddresses)
	}

	for _, p := range list {
		if err := checkAllowedAddress(p); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func checkAllowedAddress(p netip.Prefix) error {
	switch {
	case !p.IsValid():
		return fmt.Errorf("invalid allowed address %q", p)
	case p != p.Masked(): // copied from an interface's configuration, it would allow the addresses of all neighbours
		return fmt.Errorf("%s is ambiguous: write %s for the address, or %s for the whole subnet", p, p.Addr(), p.Masked())
	}
	return CheckUnicast(p)
}
