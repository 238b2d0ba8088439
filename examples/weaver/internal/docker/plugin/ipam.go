package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam"
)

// pool is a subnet and the range in it from which addresses are allocated. Its text form is the ID of the pool, which so contains
// all that the driver needs to know, also after a restart. The format is that of Weave Net.
//
// The pool of a named network has a suffix with the name. Weave Net rejects such an ID, and so does
// not start containers that it could not isolate. For the same reason, the ID starts with rulesPrefix if the network
// has rulesOption.
type pool struct {
	subnet, within netip.Prefix
	network        string
	needsRules     bool
}

// Docker stores the IDs, so the prefixes cannot change. rulesPrefix explains itself in an error that quotes the ID.
const poolPrefix, rulesPrefix = "weave-", "needs-a-weaver-with-access-rules:"

func (p pool) String() string {
	id := strings.TrimSuffix(fmt.Sprintf("%s%s-%s@%s", poolPrefix, p.subnet, p.within, p.network), "@")
	if p.needsRules {
		return rulesPrefix + id
	}
	return id
}

// rulesOption is the IPAM option that keeps a driver without access rules, such as Weave Net, from starting the network's containers.
const rulesOption = "require-access-rules"

// poolOf returns a pool without subnets for the IPAM options of a network. A mistyped option is an error, because the
// network would silently not be isolated.
func poolOf(options map[string]string) (p pool, err error) {
	if err := accesslabel.CheckOptions(options); err != nil {
		return p, err
	}
	for key, value := range options {
		switch {
		case strings.EqualFold(input.Trim(key), driveropt.NetworkKey):
			p.network = strings.ToLower(input.Trim(value))
			if p.network == "" {
				return p, fmt.Errorf("the IPAM option %s is empty", driveropt.NetworkKey)
			}
		case strings.EqualFold(input.Trim(key), rulesOption):
			if p.needsRules, err = strconv.ParseBool(cmp.Or(input.Trim(value), "true")); err != nil {
				return p, fmt.Errorf("IPAM option %s: invalid value %q (valid: true, false)", rulesOption, value)
			}
		case driveropt.IsSelection(key): // requestPool reads it
		case !strings.Contains(key, "."): // Docker's own options have a domain
			return p, fmt.Errorf("unknown IPAM option %q (valid: %s, %s, %s)", key, driveropt.NetworkKey, driveropt.DefaultKey, rulesOption)
		}
	}
	return p, nil
}

// resolve returns the subnet of a pool. It creates the pool's named network, or checks that an unnamed
// pool does not allocate from a named network.
func (d *driver) resolve(ctx context.Context, p pool, v6 bool) (netip.Prefix, error) {
	if p.network != "" {
		return d.net.NamedSubnet(ctx, p.network, p.subnet, v6)
	}
	if name := d.net.NameOf(p.within); name != "" {
		return p.subnet, fmt.Errorf("%s belongs to the isolated network %s; to join it, %s", p.within, name, remedy)
	}
	return p.subnet, nil
}

// parsePool parses the ID of a pool. "weavepool" is the default subnet in networks of old versions of Weave Net.
func (d *driver) parsePool(id string) (p pool, err error) {
	if id == "weavepool" {
		_, standard, err := d.net.Subnets()
		return pool{subnet: standard, within: standard}, err
	}
	if prefixes, known := strings.CutPrefix(strings.TrimPrefix(id, rulesPrefix), poolPrefix); known {
		prefixes, p.network, _ = strings.Cut(prefixes, "@")
		subnet, within, _ := strings.Cut(prefixes, "-")
		p.subnet, _ = netip.ParsePrefix(subnet) // an invalid one is zero
		p.within, _ = netip.ParsePrefix(within)
	}
	if !p.subnet.IsValid() || p.within.Addr().BitLen() != p.subnet.Addr().BitLen() {
		return p, fmt.Errorf("unknown address pool %q", id)
	}
	return p, nil
}

type poolRequest struct {
	Pool, SubPool string
	V6            bool
	Options       map[string]string
}

// maxOffers limits how often the default subnet is offered in a row. If a pool that the user did not
// choose overlaps a route or a DNS server of the host, Docker asks for another pool, and keeps
// asking until the driver fails. The limit leaves room for networks that are created concurrently.
const maxOffers = 32

// subnets returns the range and the default subnet of an IP family.
func (d *driver) subnets(ctx context.Context, v6 bool) (all, standard netip.Prefix, err error) {
	if !v6 {
		return d.net.Subnets()
	}

	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	return d.net.Subnets6(ctx)
}

func (d *driver) requestPool(ctx context.Context, r poolRequest) (any, error) {
	all, standard, err := d.subnets(ctx, r.V6)
	if err != nil {
		return nil, err
	}
	p, err := poolOf(r.Options)
	if err != nil {
		return nil, err
	}

	// Only our network driver can bind a ticket, so another driver, such as macvlan, needs an IPAM option.
	selection, err := driveropt.Select(r.Options)
	if err != nil {
		return nil, err
	}
	if r.Pool == "" && r.SubPool == "" && selection == (driveropt.Selection{}) && d.net.RequiresSelection() {
		return ticketPool(r.V6), nil
	}

	if r.Pool == "" && p.network == "" && d.offers.Add(1) > maxOffers {
		d.offers.Store(0)
		return nil, fmt.Errorf("the default subnet %s overlaps a route or a DNS server of this host; pass --subnet %[1]s to use it anyway", standard)
	}
	if r.Pool != "" {
		if p.subnet, err = userinput.AnySubnet(r.Pool); err != nil {
			return nil, err
		}
	} else if p.network == "" {
		p.subnet = standard
	}
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	p.within = p.subnet
	if p.subnet, err = d.resolve(ctx, p, r.V6); err != nil {
		return nil, err
	}
	p.within = p.subnet
	if r.SubPool != "" {
		if p.within, err = userinput.AnySubnet(r.SubPool); err != nil {
			return nil, err
		}
		if !p.subnet.Contains(p.within.Addr()) || p.within.Bits() < p.subnet.Bits() {
			return nil, fmt.Errorf("--ip-range %s is not in the subnet %s", p.within, p.subnet)
		}
	}
	if !p.within.Overlaps(all) {
		return nil, fmt.Errorf("%s is not in the overlay's address range %s; choose a --subnet within it", p.within, all)
	}
	// Docker asks again if the subnet overlaps a route, as it does on an exposed host. A named network has no
	// other subnet to offer, but Docker accepts this placeholder, and takes each address with its own prefix length.
	shown := p.subnet
	if r.Pool == "" && p.network != "" && !r.V6 {
		if _, again := d.offered.LoadOrStore(p.String(), true); again {
			shown = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		}
	}
	// The network's own address stands for a gateway. It is not used, and Docker reserves no other one for each host.
	return newPoolAnswer(p.String(), shown, p.subnet), nil
}

type poolAnswer struct {
	PoolID, Pool string
	Data         map[string]string
}

func newPoolAnswer(id string, shown, gateway netip.Prefix) poolAnswer {
	return poolAnswer{id, shown.String(), map[string]string{"com.docker.network.gateway": gateway.String()}}
}

type addressRequest struct {
	PoolID, Address string
	Options         map[string]string
}

// forGateway reports whether Docker asks for the gateway of a network. It does so on each host, and containers do not use it.
func (r addressRequest) forGateway() bool {
	return r.Options["RequestAddressType"] == "com.docker.network.gateway"
}

func (d *driver) requestAddress(ctx context.Context, r addressRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	p, err := d.findPool(ctx, r.PoolID)
	if err != nil {
		return nil, err
	}
	var addr netip.Addr
	if r.Address != "" {
		if addr, err = netip.ParseAddr(r.Address); err != nil {
			return nil, err
		}
		p.within = netip.PrefixFrom(addr, addr.BitLen())
		if !p.subnet.Contains(addr) { // Docker cannot check that against a placeholder
			return nil, fmt.Errorf("address %s is not in the subnet %s of network %s", addr, p.subnet, cmp.Or(p.network, "default"))
		}
	}
	if _, err := d.resolve(ctx, p, p.subnet.Addr().Is6()); err != nil { // the networks may have changed since requestPool
		return nil, err
	}
	if r.Address == "" {
		addr, err = d.net.Allocate(ctx, r.Options[containerOption], p.subnet, p.within)
	} else if addr != p.subnet.Addr() {
		err = d.net.Claim(ctx, netip.PrefixFrom(addr, p.subnet.Bits()))
		if errors.Is(err, ipam.ErrConflict) && r.forGateway() {
			err = nil // another host has reserved it
		}
	}
	if err != nil {
		return nil, err
	}
	return struct{ Address string }{netip.PrefixFrom(addr, p.subnet.Bits()).String()}, nil
}

// containerOption is the option in which Docker 29 and later name the container that needs an address.
const containerOption = "com.docker.network.endpoint.name"

func (d *driver) releaseAddress(ctx context.Context, r addressRequest) (any, error) {
	addr, err := netip.ParseAddr(r.Address)
	if err != nil {
		return nil, err
	}

	// Docker also releases the gateway that requestPool has invented, when it removes the network.
	if ticket, hasTicket := ticketOf(r.PoolID); hasTicket {
		if addr == ticket {
			return empty, d.net.Unbind(ticket)
		}
	} else if p, err := d.parsePool(r.PoolID); err != nil || addr == p.subnet.Addr() {
		return empty, err
	}
	return empty, d.net.Free(ctx, addr)
}
