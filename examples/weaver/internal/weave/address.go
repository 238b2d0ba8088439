package weave

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
)

// addressForm matches the arguments that are addresses. Their numbers are checked later.
var addressForm = regexp.MustCompile(`^(ip:|net:)?\d+\.\d+\.\d+\.\d+/\d+$|^net:default$`)

// addressForm6 is like addressForm for IPv6, which only the commands of weaver accept.
var addressForm6 = regexp.MustCompile(`^(ip:|net:)?[[:xdigit:]]*:[[:xdigit:]:]+/\d+$`)

// splitAddresses returns the addresses at the beginning of a command's arguments, and the other arguments.
func splitAddresses(args []string) (addrs, rest []string) {
	n := 0
	for n < len(args) && addressForm.MatchString(args[n]) {
		n++
	}
	return args[:n], args[n:]
}

// ParseAddresses checks that all arguments are addresses.
func ParseAddresses(args []string) ([]string, error) {
	for _, arg := range args {
		if !addressForm.MatchString(arg) && !addressForm6.MatchString(arg) {
			return nil, fmt.Errorf("%q: want an IPv4 address with a prefix length, such as 10.32.0.5/12, an IPv6 address with a prefix length, or net:SUBNET", arg)
		}
	}
	return args, nil
}

// hostDefaults returns the arguments that stand for the host's addresses if the user gives none: the
// default subnet of each IP family. Scripts expect a single IPv4 address from the weave command. If
// prime is set, hostDefaults waits until the IPv6 subnet is known.
func (h Host) hostDefaults(ctx context.Context, args []string, prime bool) ([]string, error) {
	if len(args) > 0 || !h.Client.Strict {
		return args, nil
	}
	r, err := h.Client.ReportOf(ctx, api.Query{Allocation: true})
	if err == nil && r.IPv6 != nil && !r.IPv6.Range.IsValid() && prime {
		if err = h.Prime(ctx); err == nil {
			r, err = h.Client.ReportOf(ctx, api.Query{Allocation: true})
		}
	}
	if err != nil || r.IPv6 == nil || !r.IPv6.Range.IsValid() {
		return nil, err
	}
	if r.IPAM != nil {
		args = []string{"net:default"}
	}
	return append(args, "net:"+r.IPv6.DefaultSubnet.String()), nil
}

// subnetOf returns the path of a subnet in requests; ok is false if the argument is an address.
func subnetOf(arg string) (path string, ok bool) {
	subnet, ok := strings.CutPrefix(arg, "net:")
	if subnet == "default" {
		return "", ok
	}
	return "/" + subnet, ok
}

// ErrNoAllocation means that an argument asks for an allocated address although address allocation
// is disabled.
var ErrNoAllocation = errors.New("IP address allocation must be enabled to use 'net:'")

// obtain allocates or claims the addresses for an owner. Without arguments, it allocates one of the default subnet.
// After an error it returns those that it has already.
func (h Host) obtain(ctx context.Context, owner string, args []string) (list []netip.Prefix, err error) {
	if len(args) == 0 {
		args = []string{"net:default"}
	}
	for _, arg := range args {
		addr, err := h.obtainOne(ctx, owner, arg)
		if err != nil {
			return list, err
		}
		list = append(list, addr)
	}
	return list, nil
}

func (h Host) obtainOne(ctx context.Context, owner, arg string) (addr netip.Prefix, err error) {
	path := "/ip/" + owner
	if subnet, ok := subnetOf(arg); ok {
		text, err := h.Client.WeaveNet(ctx, http.MethodPost, path+subnet+"?check-alive=true")
		if notFound(err) {
			return addr, ErrNoAllocation
		}
		if err != nil {
			return addr, err
		}
		if addr, err = netip.ParsePrefix(text); err != nil {
			return addr, errors.New(text) // why there is no address, such as "cancelled"
		}
		return addr, nil
	}
	if addr, err = parseAddress(arg); err != nil {
		return addr, err
	}
	h.warnOfRoute(addr)
	text, err := h.Client.WeaveNet(ctx, http.MethodPut, path+"/"+addr.String()+"?check-alive=true")
	if text != "" { // a claim is answered only if it fails
		err = errors.New(text)
	}
	if notFound(err) {
		err = nil // without a range, all addresses are free to use
	}
	return addr, err
}

func parseAddress(arg string) (netip.Prefix, error) {
	text := strings.TrimPrefix(arg, "ip:")
	addr, err := netip.ParsePrefix(text)
	if err != nil {
		return addr, fmt.Errorf("invalid CIDR address: %s", text)
	}
	return addr, nil
}

// warnOfRoute writes a warning if an address lies in a route to another network.
func (h Host) warnOfRoute(addr netip.Prefix) {
	route, err := device.Overlap(netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen()), h.Bridge)
	if to, _, found := strings.Cut(route, " "); err == nil && found {
		fmt.Fprintf(h.Warnings, "Address %s overlaps with existing route %s on host\n", addr.Addr(), to)
	}
}

// recorded returns the addresses that arguments stand for: for a subnet, those that the owner has there.
func (h Host) recorded(ctx context.Context, owner string, args []string) (list []netip.Prefix, err error) {
	if len(args) == 0 {
		args = []string{"net:default"}
	}
	for _, arg := range args {
		subnet, ok := subnetOf(arg)
		if !ok {
			addr, err := parseAddress(arg)
			if err != nil {
				return nil, err
			}
			list = append(list, addr)
			continue
		}
		text, err := h.Client.WeaveNet(ctx, http.MethodGet, "/ip/"+owner+subnet)
		if err != nil {
			return nil, err
		}
		for _, field := range strings.Fields(text) {
			addr, err := netip.ParsePrefix(field)
			if err != nil {
				return nil, err
			}
			list = append(list, addr)
		}
	}
	return list, nil
}

// allocatedTo returns an owner's IPv4 addresses in all subnets. The list is empty if no daemon runs, or if
// address allocation is disabled.
func (h Host) allocatedTo(ctx context.Context, owner string) (list []netip.Addr, err error) {
	// Release 0.9 and Weave Net ignore the parameter, and list all owners.
	text, err := h.Client.WeaveNet(ctx, http.MethodGet, "/ip?"+url.Values{"owner": {owner}}.Encode())
	if notFound(err) || errors.Is(err, api.ErrNoDaemon) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var response struct {
		Owned []struct {
			ID    string         `json:"containerid"`
			Addrs []netip.Prefix `json:"addrs"`
		} `json:"owned"`
	}
	if err := json.Unmarshal([]byte(text), &response); err != nil {
		return nil, fmt.Errorf("list allocated addresses: %w", err)
	}

	for _, o := range response.Owned {
		if o.ID != owner {
			continue
		}
		for _, addr := range o.Addrs {
			list = append(list, addr.Addr())
		}
	}
	return list, nil
}

// notFound reports whether the daemon has answered that there is no such path, since the service is off.
func notFound(err error) bool {
	var answer *api.Error
	return errors.As(err, &answer) && answer.Status == http.StatusNotFound
}

// line returns the addresses without prefix lengths.
func line(list []netip.Prefix) string {
	texts := make([]string, len(list))
	for i, addr := range list {
		texts[i] = addr.Addr().String()
	}
	return strings.Join(texts, " ")
}
