package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"
	dockernetwork "github.com/moby/moby/api/types/network"

	"github.com/overweave/overweave/examples/weaver/api"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// networksChannel carries a map from each peer's name to a JSON object, which has the names of that
	// peer's Docker networks by isolated network. The key "" stands for the default network.
	networksChannel = "overweave-docker-networks"
	// listTimeout is how long the creation of a network waits for Docker's list of networks.
	listTimeout = 5 * time.Second
	// creationTime is more than Docker needs to list a network after the driver has accepted it.
	creationTime = time.Minute
)

// dockerNetwork is a Docker network of our driver.
type dockerNetwork struct {
	id, name string
	isolated string // the named network to which it belongs, or ""
	internal bool
	pools    []dockernetwork.IPAMConfig

	options, ipamOptions, labels map[string]string
}

// refersTo reports whether an entry in a container's list of networks is the network with a name and an ID. Until
// the container has started, Docker lists each network by the name or the ID that the user has typed.
func refersTo(ref string, settings *dockernetwork.EndpointSettings, name, id string) bool {
	return ref == name || strings.HasPrefix(id, ref) || settings != nil && settings.NetworkID == id
}

// has reports whether a container is configured for the network.
func (n dockerNetwork) has(c container.Summary) bool {
	if c.NetworkSettings == nil {
		return false
	}
	for ref, settings := range c.NetworkSettings.Networks {
		if refersTo(ref, settings, n.name, n.id) {
			return true
		}
	}
	return false
}

// A networkKey is what an attachment reveals about its Docker network: the isolated network, or else the subnet.
type networkKey struct {
	isolated string
	subnet   netip.Prefix
}

// keys returns the keys of the network's endpoints. Docker may show a placeholder as the subnet of an
// isolated network.
func (n dockerNetwork) keys() (keys []networkKey) {
	if n.isolated != "" {
		return []networkKey{{isolated: n.isolated}}
	}
	for _, p := range n.pools {
		if key := (networkKey{subnet: p.Subnet}); p.Subnet.IsValid() && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

// ipRange returns the network's IPv4 --ip-range, or zero.
func (n dockerNetwork) ipRange() netip.Prefix {
	for _, p := range n.pools {
		if p.IPRange.Addr().Is4() {
			return p.IPRange
		}
	}
	return netip.Prefix{}
}

func parseNetworks(summaries []dockernetwork.Summary) (list []dockerNetwork) {
	for _, s := range summaries {
		n := dockerNetwork{id: s.ID, name: s.Name, internal: s.Internal, pools: s.IPAM.Config, options: s.Options, ipamOptions: s.IPAM.Options, labels: s.Labels}
		n.isolated = engine.IsolatedNetwork(s)
		if s.Driver == plugin.Name {
			list = append(list, n)
		}
	}
	slices.SortFunc(list, func(a, b dockerNetwork) int { return cmp.Compare(a.name, b.name) })
	return list
}

// knownNetworks tracks the Docker networks of this host, and their names on other hosts. It keeps two
// Docker networks from silently being the same isolated network. It is safe for concurrent use.
type knownNetworks struct {
	bus     gossip.Bus
	cluster *gossip.Map
	fetch   func(context.Context) ([]dockernetwork.Summary, error)

	mu       sync.Mutex
	list     []dockerNetwork                // sorted by name; never modified
	byKey    map[networkKey][]dockerNetwork // likewise
	creating map[string]creation            // by the ID of the Docker network
}

// creation is a Docker network that the driver has accepted, and that Docker may not list yet.
type creation struct {
	isolated string
	at       time.Time
}

func newKnownNetworks(bus gossip.Bus) (*knownNetworks, error) {
	cluster, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: networksChannel})
	return &knownNetworks{bus: bus, cluster: cluster, creating: map[string]creation{}}, err
}

// set replaces the list, and announces the names to the other hosts.
func (k *knownNetworks) set(summaries []dockernetwork.Summary) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.list, k.byKey = parseNetworks(summaries), map[networkKey][]dockerNetwork{}
	names := map[string][]string{}
	for _, n := range k.list {
		for _, key := range n.keys() {
			k.byKey[key] = append(k.byKey[key], n)
		}
		if n.isolated != "" || n.name != engine.DefaultNetwork { // every host has that network
			names[n.isolated] = append(names[n.isolated], n.name)
		}
	}
	key := k.bus.Self().Name.String()
	value, _ := json.Marshal(names) // plain values
	if old, announced := k.cluster.Get(key); string(old) != string(value) && (announced || len(names) > 0) {
		_ = k.cluster.Set(key, value, gossip.WhileMember()) // it fails only while the daemon stops
	}
}

// of returns the Docker networks of which an attachment may be an endpoint. There are several only if they share an isolated network.
func (k *knownNetworks) of(att api.Attachment) []dockerNetwork {
	key := networkKey{isolated: att.Network}
	if att.Network == "" && len(att.Addresses) > 0 {
		key.subnet = att.Addresses[0].Masked()
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.byKey[key])
}

// ignoredOptions describes the options of this host's Docker networks that have no effect. mtu is the overlay's MTU.
func (k *knownNetworks) ignoredOptions(mtu int) (list []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, n := range k.list {
		for _, text := range driveropt.IgnoredOfNetwork(n.options, n.ipamOptions, mtu) {
			list = append(list, fmt.Sprintf("Docker network %s: %s", n.name, text))
		}
		if accesslabel.Present(n.labels) { // Docker does not pass them to the driver, which could refuse them
			list = append(list, fmt.Sprintf("Docker network %s: its labels for access rules have no effect; give them to each container", n.name))
		}
	}
	return list
}

// remedyShared says how to give each Docker network its own isolated network.
const remedyShared = "give each Docker network its own value for the option " + driveropt.NetworkKey

// create accepts a new Docker network for an isolated network, unless that has a Docker network on this host already.
func (k *knownNetworks) create(ctx context.Context, id, isolated string) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	summaries, err := k.fetch(ctx) // the stored list lags behind Docker's events
	k.mu.Lock()
	defer k.mu.Unlock()
	list := k.list
	if err == nil {
		list = parseNetworks(summaries)
	}
	refuse := func(other string) error {
		return fmt.Errorf("%s already uses the isolated network %s, so the two would not be isolated from each other; %s, or use the existing Docker network",
			other, isolated, remedyShared)
	}
	if i := slices.IndexFunc(list, func(n dockerNetwork) bool { return n.isolated == isolated }); i >= 0 {
		return refuse("the Docker network " + list[i].name)
	}
	maps.DeleteFunc(k.creating, func(other string, c creation) bool { return other == id || time.Since(c.at) > creationTime })
	for _, c := range k.creating {
		if c.isolated == isolated {
			return refuse("another Docker network")
		}
	}
	k.creating[id] = creation{isolated, time.Now()}
	return nil
}

func (k *knownNetworks) deleted(id string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.creating, id)
}

// warnings describes the Docker networks of this host that share their isolated network with a Docker
// network of another name. Compose creates only the networks that a host needs, so the other Docker
// network may exist only on another host. It also describes the isolated Docker networks whose name means the
// default network on another host.
func (k *knownNetworks) warnings() (list []string) {
	k.mu.Lock()
	local := k.list
	k.mu.Unlock()
	elsewhere := map[string]map[string]string{} // a host, by isolated network and Docker network
	for key, value := range k.cluster.All() {
		var names map[string][]string
		name, _ := peer.Parse(key) // an invalid name is not a member
		member, known := k.bus.Member(name)
		if !known || name == k.bus.Self().Name || json.Unmarshal(value, &names) != nil {
			continue
		}
		for isolated, dockerNames := range names {
			if elsewhere[isolated] == nil {
				elsewhere[isolated] = map[string]string{}
			}
			for _, dockerName := range dockerNames {
				elsewhere[isolated][dockerName] = max(elsewhere[isolated][dockerName], cmp.Or(member.Nickname, key))
			}
		}
	}
	sharing := map[string][]string{}
	for _, n := range local {
		if host := elsewhere[""][n.name]; host != "" && n.isolated != "" {
			list = append(list, fmt.Sprintf("Docker network %s is in the isolated network %s here, but in the default network on %s, "+
				"so their containers cannot reach each other; create it with the same options on all hosts", n.name, n.isolated, host))
		}

		sharing[n.isolated] = append(sharing[n.isolated], n.name)
		delete(elsewhere[n.isolated], n.name)
	}
	for _, isolated := range slices.Sorted(maps.Keys(sharing)) {
		names := sharing[isolated]
		for _, name := range slices.Sorted(maps.Keys(elsewhere[isolated])) {
			names = append(names, name+" on "+elsewhere[isolated][name])
		}
		if isolated != "" && len(names) > 1 {
			list = append(list, fmt.Sprintf("Docker networks %s are not isolated from each other, because they all use the network %s; %s",
				strings.Join(names, ", "), isolated, remedyShared))
		}
	}
	return list
}
