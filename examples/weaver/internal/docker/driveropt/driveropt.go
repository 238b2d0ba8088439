// Package driveropt interprets the options that users give to Docker's network driver, for a network with
// --opt and for one endpoint with --driver-opt. The plugin, the watcher and the daemon's feature share it.
package driveropt

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// The options that the driver knows.
const (
	MulticastKey = "works.weave.multicast"                     // of a network or an endpoint
	PrefixKey    = "com.docker.network.container_iface_prefix" // of a network
	MTUKey       = "com.docker.network.driver.mtu"             // of a network
	InterfaceKey = "com.docker.network.endpoint.ifname"        // of an endpoint
)

// The options that Docker applies itself, whatever the driver.
var (
	dockersNetworkKeys = []string{
		"com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6",
		"com.docker.network.advertise_addr_nmsgs", "com.docker.network.advertise_addr_ms",
	}
	dockersEndpointKeys = []string{"com.docker.network.endpoint.sysctls"}
)

// Multicast says whether a container gets a multicast route via an endpoint. A larger value takes precedence.
// The values are stored.
type Multicast int

const (
	// MulticastOff adds no route.
	MulticastOff Multicast = iota
	// MulticastDefault means that the option is absent. Only an isolated network then adds a route.
	MulticastDefault
	// MulticastOn adds a route.
	MulticastOn
)

// Options are the options that affect a container's interface.
type Options struct {
	Multicast Multicast `json:"multicast"`
	// Prefix is the name of the interface without its number. Empty means the default.
	Prefix string `json:"prefix,omitempty"`
	// Interface is the name that the user wants for the interface of one endpoint, or "".
	Interface string `json:"-"`
}

// validName leaves room in the kernel's 15 bytes for two digits, which Docker appends.
var validName = regexp.MustCompile(`^[A-Za-z_][\w.-]{0,12}$`)

// ParseMulticast parses the value of [MulticastKey]. An empty value means [MulticastOn], and an invalid
// value yields [MulticastOff].
func ParseMulticast(value string) (Multicast, error) {
	if value == "" {
		return MulticastOn, nil
	}
	on, err := strconv.ParseBool(value)
	switch {
	case err != nil:
		return MulticastOff, fmt.Errorf("unrecognized value %q for option %s", value, MulticastKey)
	case on:
		return MulticastOn, nil
	}
	return MulticastOff, nil
}

// OfNetwork parses the options of a network. After an error, the result still has the valid options,
// because an earlier release may have accepted the network.
func OfNetwork(options map[string]string) (o Options, err error) {
	o.Multicast = MulticastDefault
	if value, given := options[MulticastKey]; given {
		o.Multicast, err = ParseMulticast(value)
	}
	if prefix := options[PrefixKey]; validName.MatchString(prefix) {
		o.Prefix = prefix
	} else if prefix != "" {
		err = fmt.Errorf("invalid value %q for option %s; use up to 13 letters and digits", prefix, PrefixKey)
	}
	return o, err
}

// WithEndpoint returns the options of an endpoint in a network with the options o. It ignores an
// invalid interface name, which the daemon reports when the container has started.
func (o Options) WithEndpoint(options map[string]string) (_ Options, err error) {
	if value, given := options[MulticastKey]; given {
		o.Multicast, err = ParseMulticast(value)
	}
	name := options[InterfaceKey]
	if prefix := strings.TrimRight(name, "0123456789"); validName.MatchString(prefix) && len(name) < 16 {
		o.Prefix, o.Interface = prefix, name
	}
	return o, err
}

// IgnoredOfNetwork describes the options of a network that have no effect. mtu is the overlay's MTU.
func IgnoredOfNetwork(options, ipamOptions map[string]string, mtu int) []string {
	options = maps.Clone(options)
	maps.DeleteFunc(options, func(key, _ string) bool { return IsSelection(key) })

	list := unknown(options, append(dockersNetworkKeys, MulticastKey, PrefixKey, MTUKey))
	for _, key := range slices.Sorted(maps.Keys(ipamOptions)) {
		if strings.Contains(key, ".") { // the IPAM driver knows or refuses all other options
			list = append(list, fmt.Sprintf("the IPAM option %q has no effect with this driver", key))
		}
	}
	if _, err := OfNetwork(options); err != nil {
		list = append(list, err.Error())
	}
	// A member with a smaller MTU would silently drop the large frames of gateways, hosts and stations.
	if value, given := options[MTUKey]; given && value != strconv.Itoa(mtu) {
		list = append(list, fmt.Sprintf("the option %s=%s has no effect, because all containers get the overlay's MTU of %d, "+
			"which the daemon's --mtu sets", MTUKey, value, mtu))
	}
	return list
}

// IgnoredOfEndpoint describes the options of an endpoint that have no effect. iface is the actual name of its interface.
func IgnoredOfEndpoint(options map[string]string, iface string) []string {
	list := unknown(options, append(dockersEndpointKeys, MulticastKey, InterfaceKey, exemption.RouterKey, exemption.AllowAddressKey))
	if wanted := options[InterfaceKey]; wanted != "" && wanted != iface {
		list = append(list, fmt.Sprintf("its interface is called %s instead of %q, because Docker numbers the interfaces of a plugin; "+
			"a name works if it ends in 0 and no other network uses its prefix", iface, wanted))
	}
	return list
}

func unknown(options map[string]string, known []string) (list []string) {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		if !slices.Contains(known, key) {
			list = append(list, fmt.Sprintf("the option %q has no effect with this driver", key))
		}
	}
	return list
}
