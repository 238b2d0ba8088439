package podman

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
	"github.com/overweave/overweave/fastdp/allow"
)

// detachTimeout limits how long an unresponsive daemon delays a container that is stopping.
const detachTimeout = 3 * time.Second

// relayPath is the route of the control socket that starts the DNS relay for an attachment. Package podmandns
// explains why the plugin prefers the relay to a name server in resolv.conf.
const relayPath = "/podman/dns-relay"

// container is the request of the commands setup and teardown. For a pod, it has the pod's name.
type container struct {
	ID       string     `json:"container_id"`
	Name     string     `json:"container_name"`
	Ports    []struct{} `json:"port_mappings"`
	Network  network    `json:"network"`
	Endpoint struct {
		Interface string            `json:"interface_name"`
		Aliases   []string          `json:"aliases"`
		Addrs     []netip.Addr      `json:"static_ips"`
		MAC       string            `json:"static_mac"`
		Options   map[string]string `json:"options"`
	} `json:"network_options"`
}

// status is the response to setup. Podman writes the DNS settings to the container's resolv.conf.
type status struct {
	Interfaces map[string]interfaceStatus `json:"interfaces"`
	Servers    []netip.Addr               `json:"dns_server_ips,omitempty"`
	Search     []string                   `json:"dns_search_domains,omitempty"`
}

type interfaceStatus struct {
	MAC       string          `json:"mac_address"`
	Addresses []addressStatus `json:"subnets"`
}

type addressStatus struct {
	Address netip.Prefix `json:"ipnet"`
	Gateway netip.Addr   `json:"gateway,omitzero"`
}

func (c container) attachmentID() string {
	return "podman:" + c.Network.Name + "/" + c.ID + "/" + c.Endpoint.Interface
}

// dnsNames returns the container's name and its aliases. Podman accepts names that DNS cannot represent, and
// Compose may generate them. They are omitted, so that the container still starts.
func (c container) dnsNames() []string {
	const maxLabel = 63
	return slices.DeleteFunc(append([]string{c.Name}, c.Endpoint.Aliases...), func(name string) bool {
		labels := strings.Split(strings.TrimSuffix(name, "."), ".")
		return slices.ContainsFunc(labels, func(label string) bool { return label == "" || len(label) > maxLabel })
	})
}

// request translates everything except the static addresses, which need the daemon's subnets.
func (c container) request(path string) (r api.AttachRequest, err error) {
	if c.ID == "" || c.Network.Name == "" || c.Endpoint.Interface == "" {
		return r, errors.New("invalid request: the container's ID, network or interface is missing")
	}
	r = api.AttachRequest{
		ID: c.attachmentID(), NetNS: path, Interface: c.Endpoint.Interface, MAC: c.Endpoint.MAC,
		Network: c.Network.overlayName(), Names: c.dnsNames(),
		Resolver: true, FallbackRoute: !c.Network.Internal, Wait: peerTimeout,
	}
	if err := checkOptions(c.Endpoint.Options, "service", "routes"); err != nil {
		return r, err
	}

	exempt, err := c.exemptions()
	if err != nil {
		return r, err
	}
	r.AllowAddresses, r.Router = exempt.AllowAddresses, exempt.Router

	r.Service, r.AllowFrom, r.AllowTo = c.Endpoint.Options["service"], c.list(allowFrom), c.list(allowTo)

	// Podman does not tell a first start from a restart, and the options of an existing container cannot change.
	r.StoredLists = allow.CheckNewText(r.AllowFrom, r.AllowTo) != nil

	if restricts(r.AllowTo) && len(c.Ports) > 0 {
		return r, fmt.Errorf("option %s excludes published ports, because they need a bridge network, which would bypass the rules", allowTo)
	}
	r.Routes = c.Endpoint.Options["routes"]
	if r.Routes == "" && c.Network.Internal {
		r.Routes = "none"
	}
	// Podman passes the ports to every network, and does not say whether the container has other networks.
	if len(c.Ports) > 0 && !c.option("ignore_ports", false) {
		return r, fmt.Errorf("the weave driver does not publish ports; let a bridge network publish them, "+
			"with --network podman --network %s:ignore_ports=true", c.Network.Name)
	}
	return r, nil
}

// setup attaches the network namespace at path.
func (c container) setup(ctx context.Context, path string) (*status, error) {
	r, err := c.request(path)
	if err != nil {
		return nil, err
	}
	client, err := c.Network.client()
	if err != nil {
		return nil, err
	}
	var report api.Report
	if static := len(c.Endpoint.Addrs) > 0; static || r.Network == "" {
		if report, err = client.ReportOf(ctx, api.Query{Bridge: true, Allocation: static && r.Network == "", Networks: static && r.Network != ""}); err != nil {
			return nil, err
		}
	}
	for _, addr := range c.Endpoint.Addrs {
		prefix, err := c.Network.withPrefixLength(addr, report)
		if err != nil {
			return nil, err
		}
		r.Addresses = append(r.Addresses, prefix)
	}
	// The host is the container's gateway and name server. It joins named networks by itself.
	if r.Network == "" && len(report.Bridge.Addresses) == 0 {
		client.Strict = true // also selects both IP versions
		host := weave.Host{Client: client, Bridge: report.Bridge.Name, Warnings: io.Discard}
		if _, err := host.Expose(ctx, nil, "", report.Bridge.Firewall.Masquerade); err != nil {
			return nil, fmt.Errorf("give the host an address in the default network: %w", err)
		}
	}
	if r.FallbackRoute {
		enableForwarding()
	}
	att, err := client.Attach(ctx, r)
	if err != nil {
		return nil, err
	}
	for _, warning := range att.Warnings {
		fmt.Fprintln(os.Stderr, "WARNING:", warning)
	}
	if att.AllowTo != "" {
		if err := confineTo(path, att.Interface); err != nil {
			return nil, errors.Join(fmt.Errorf("option %s: %w", allowTo, err), c.teardown(ctx, path))
		}
	}
	s := describe(att)
	if len(s.Servers) > 0 && c.option("dns_relay", true) {
		if err := client.Call(ctx, http.MethodPost, relayPath, att.ID, new(struct{})); err == nil {
			s.Servers = nil
		} else { // netavark and Podman pass the standard error on to the user
			fmt.Fprintf(os.Stderr, "weave: warning: no DNS relay in %s, so --dns has no effect, and names may fail if the container "+
				"is in a bridge network too; the option dns_relay=false hides this warning: %v\n", c.Name, err)
		}
	}
	return s, nil
}

// option returns a boolean option of the container, or else of its network.
func (c container) option(name string, unset bool) bool {
	value, err := strconv.ParseBool(cmp.Or(c.Endpoint.Options[name], c.Network.Options[name]))
	if err != nil {
		return unset
	}
	return value
}

// enableForwarding lets the host route IPv4 for its containers. The daemon leaves that to the container runtime,
// and Podman leaves it to the network driver. IPv6 forwarding would make the host ignore router advertisements.
func enableForwarding() {
	// The overlay works without forwarding, and `weaver check` reports that it is off.
	_ = os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
}

func describe(att api.Attachment) *status {
	iface := interfaceStatus{MAC: att.MAC}
	for _, addr := range att.Addresses {
		gateway := att.Gateway
		if addr.Addr().Is6() {
			gateway = att.Gateway6
		}
		iface.Addresses = append(iface.Addresses, addressStatus{addr, gateway})
	}
	s := &status{Interfaces: map[string]interfaceStatus{att.Interface: iface}}
	if att.Resolver.IsValid() {
		s.Servers, s.Search = []netip.Addr{att.Resolver}, []string{att.Domain}
	}
	return s
}

// teardown detaches the network namespace at path. Podman never repeats the command, so if the daemon is
// down, teardown removes the interface itself. The daemon frees the addresses when it finds the interface gone.
func (c container) teardown(ctx context.Context, path string) error {
	client, err := c.Network.client()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	if client.Detach(ctx, api.DetachRequest{ID: c.attachmentID(), Reserve: true}) == nil {
		return nil
	}
	// This also covers a daemon that has lost its state, and has adopted the container under another ID.
	err = removeInterface(path, c.Endpoint.Interface)
	if err == nil || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENODEV) || errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	return fmt.Errorf("remove interface %s: %w", c.Endpoint.Interface, err)
}

func removeInterface(path, name string) error {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	handle, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer handle.Close()
	link, err := handle.LinkByName(name)
	if err != nil {
		return err
	}
	return handle.LinkDel(link)
}
