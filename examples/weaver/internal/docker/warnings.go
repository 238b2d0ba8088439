package docker

import (
	"fmt"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
)

// Warnings describes the Docker networks of our driver that select no network, or that allocate
// conflicting addresses, a default network that does not suit the overlay, and the containers whose service
// label has no effect.
func (w *Watcher) Warnings() (list []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.networkTrouble != "" {
		list = append(list, w.networkTrouble)
	}
	for _, s := range w.statuses {
		if s.warning != "" {
			list = append(list, s.warning)
		}
	}
	for _, n := range w.networks {
		remedy := fmt.Sprintf("create it again with --ipam-driver %s --ipam-opt %s=NAME", plugin.Name, driveropt.NetworkKey)
		selection, _ := driveropt.Select(n.Options) // the driver has refused invalid options
		switch {
		case n.Driver != plugin.Name || IsolatedNetwork(n) != "":
		case n.IPAM.Driver != plugin.Name:
			list = append(list, fmt.Sprintf("Docker network %s does not use our IPAM driver, so hosts may allocate the same addresses; %s", n.Name, remedy))
		case n.Name != DefaultNetwork && !selection.Default:
			list = append(list, fmt.Sprintf("Docker network %s is not isolated, and shares its DNS names with other networks; %s, "+
				"or with the driver option %s=NAME in Compose", n.Name, remedy, driveropt.NetworkKey))
		}
	}
	slices.Sort(list)
	return list
}
