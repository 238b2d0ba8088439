package docker

import (
	"slices"

	"github.com/moby/moby/api/types/network"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

// IsolatedNetwork returns the name of the isolated network to which a Docker network of our driver
// belongs, or "" for the default network.
func IsolatedNetwork(n network.Summary) string {
	// Without a ticket, the driver option has had no effect: Weave Net accepts and ignores any option.
	options := n.IPAM.Options
	if slices.ContainsFunc(n.IPAM.Config, func(c network.IPAMConfig) bool { return driveropt.IsTicket(c.Gateway) }) {
		options = n.Options
	}

	selection, _ := driveropt.Select(options) // the driver has refused invalid options
	return selection.Isolated
}
