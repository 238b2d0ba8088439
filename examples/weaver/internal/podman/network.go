package podman

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/format/input"
	named "github.com/overweave/overweave/ipam/network"
)

// network holds the fields of a Podman network that the plugin reads.
type network struct {
	Name     string `json:"name"`
	Internal bool   `json:"internal"`
	IPv6     bool   `json:"ipv6_enabled"`
	Subnets  []struct {
		Subnet  netip.Prefix `json:"subnet"`
		Gateway string       `json:"gateway"`
		Range   *struct{}    `json:"lease_range"`
	} `json:"subnets"`
	Options map[string]string `json:"options"`

	// These fields are read only to refuse them.
	Interface  string            `json:"network_interface"`
	Routes     []struct{}        `json:"routes"`
	DNSServers []string          `json:"network_dns_servers"`
	IPAM       map[string]string `json:"ipam_options"`
	Labels     map[string]string `json:"labels"`
}

// overlayName returns the name of the isolated network, or "" for the default network.
func (n network) overlayName() string {
	if strings.EqualFold(n.Name, driver) {
		return ""
	}
	return strings.ToLower(n.Name)
}

func (n network) client() (*api.Client, error) {
	socket, err := api.ParseAddress(cmp.Or(input.Trim(n.Options["socket"]), api.DefaultSocket))
	if err != nil {
		return nil, fmt.Errorf("option socket: %w", err)
	}
	return api.NewClient(socket), nil
}

// request returns the network to create, or an error for a setting that would have no effect.
func (n network) request() (want named.Network, err error) {
	switch {
	case n.Name == "":
		return want, errors.New("invalid request: the network has no name")
	case n.Interface != "":
		return want, errors.New("--interface-name is not supported, because all networks share the daemon's bridge")
	case len(n.Routes) > 0:
		return want, errors.New("--route is not supported, because weaver manages the containers' routes")
	case len(n.DNSServers) > 0:
		return want, errors.New("--dns is not supported for a network; pass it to podman run")
	case cmp.Or(n.IPAM["driver"], "none") != "none":
		return want, errors.New("--ipam-driver is not supported, because weaver allocates the addresses")
	case n.overlayName() == "" && len(n.Subnets) > 0:
		return want, errors.New("--subnet is not supported for the default network; choose a name other than weave")
	}
	if err := checkOptions(n.Options, "socket"); err != nil {
		return want, err
	}
	if err := cmp.Or(checkMisplacedLists(n), allow.CheckNewText(n.Options[allowFrom], n.Options[allowTo])); err != nil {
		return want, err
	}
	want.Name = n.overlayName()
	for _, s := range n.Subnets {
		if s.Gateway != "" || s.Range != nil {
			return want, errors.New("--gateway and --ip-range are not supported, because the hosts share the subnet and each host is a gateway")
		}
		subnet := &want.Subnet
		if s.Subnet.Addr().Is6() {
			subnet = &want.Subnet6
		}
		if subnet.IsValid() {
			return want, fmt.Errorf("--subnet %s: a network has only one subnet of each IP version", s.Subnet)
		}
		*subnet = s.Subnet.Masked()
	}
	return want, nil
}

// checkOptions validates the options of a network or of a container. own lists the options that only one of them has.
func checkOptions(options map[string]string, own ...string) error {
	valid := append(own, "ignore_ports", "dns_relay", allowFrom, allowTo, exemptionKeys.Router, exemptionKeys.AllowAddress)
	for key, value := range options {
		if !slices.Contains(valid, key) {
			return fmt.Errorf("unknown option %q (valid: %s)", key, strings.Join(valid, ", "))
		}
		if key == allowFrom || key == allowTo {
			if _, err := allow.Parse(value); err != nil {
				return fmt.Errorf("option %s: %w", key, err)
			}
		}
		if _, err := strconv.ParseBool(value); (key == "ignore_ports" || key == "dns_relay") && err != nil {
			return fmt.Errorf("option %s: invalid value %q (valid: true, false)", key, value)
		}
	}

	_, err := exemptionKeys.Parse(options)
	return err
}

// create creates the isolated network unless it exists, and returns the configuration for Podman to store.
func create(ctx context.Context, data []byte) (config map[string]any, err error) {
	var n network
	if err := cmp.Or(json.Unmarshal(data, &n), json.Unmarshal(data, &config)); err != nil {
		return nil, fmt.Errorf("invalid request: %w", err)
	}
	want, err := n.request()
	if err != nil {
		return nil, err
	}
	client, err := n.client()
	if err != nil {
		return nil, err
	}
	report, err := client.ReportOf(ctx, api.Query{Allocation: true})
	if err != nil {
		return nil, err
	}
	ipv6 := report.IPv6 != nil
	if n.IPv6 && !ipv6 {
		return nil, errors.New("--ipv6: the daemon allocates no IPv6 addresses; launch it with --ipv6")
	}
	if want.Name != "" {
		created, err := client.CreateNetwork(ctx, want)
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, fmt.Errorf("create network %s: timed out; `weaver status` shows whether the other hosts are reachable", want.Name)
		}
		if err != nil {
			return nil, err
		}
		ipv6 = ipv6 && created.Subnet6.IsValid()
		if n.IPv6 && !ipv6 {
			return nil, fmt.Errorf("--ipv6: network %s has no IPv6 subnet", created.Name)
		}
	}
	// With its own allocator, Podman would assign the same addresses on every host. If it knew the
	// subnets, it would report their first addresses as gateways.
	config["ipam_options"] = map[string]string{"driver": "none"}
	config["dns_enabled"], config["ipv6_enabled"] = false, ipv6
	delete(config, "subnets")
	return config, nil
}

// withPrefixLength returns a static address with the prefix length of the network's subnet.
func (n network) withPrefixLength(addr netip.Addr, r api.Report) (netip.Prefix, error) {
	var found named.Network
	if n.overlayName() == "" {
		if r.IPAM != nil {
			found.Subnet, _ = netip.ParsePrefix(r.IPAM.DefaultSubnet) // an invalid subnet is reported below
		}
		if r.IPv6 != nil {
			found.Subnet6 = r.IPv6.DefaultSubnet
		}
	} else if r.Networks != nil {
		for _, candidate := range r.Networks.Networks {
			if candidate.Name == n.overlayName() {
				found = candidate
			}
		}
	}
	subnet := found.Subnet
	if addr.Is6() {
		subnet = found.Subnet6
	}
	switch {
	case !subnet.IsValid():
		return subnet, fmt.Errorf("address %s: network %s has no subnet of this IP version; see `weaver network list`", addr, n.Name)
	case !subnet.Contains(addr):
		return subnet, fmt.Errorf("address %s is not in the subnet %s of network %s", addr, subnet, n.Name)
	}
	return netip.PrefixFrom(addr, subnet.Bits()), nil
}
