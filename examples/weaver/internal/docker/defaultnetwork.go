package docker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
)

// keepNetwork creates the default network, and creates it again whenever it is removed, until ctx is
// canceled. No other goroutine may create the network: before version 25, Docker answers concurrent
// requests with several networks of the same name, and then rejects the name as ambiguous.
func (w *Watcher) keepNetwork(ctx context.Context) {
	if !w.Subnet.IsValid() && w.Subnets6 == nil {
		return
	}
	for {
		var retry <-chan time.Time
		if err := w.ensureNetwork(ctx); err != nil && ctx.Err() == nil {
			retry = time.After(maxRetry)
			w.setNetworkTrouble(err.Error())
		}
		select {
		case <-w.networkRemoved:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// ensureNetwork creates the default network unless it exists. The requests have no timeout, because
// Docker would still complete an abandoned request, and a retry could then create a second network.
func (w *Watcher) ensureNetwork(ctx context.Context) error {
	options, err := w.networkOptions(ctx) // first, because the list must be recent
	if err != nil {
		return err
	}
	existing, err := listNetworks(ctx, w.API(), "name", "^"+DefaultNetwork+"$")
	if err != nil {
		return fmt.Errorf("list Docker networks: %w", err)
	}
	existing = slices.DeleteFunc(existing, func(n network.Summary) bool { return n.Name != DefaultNetwork })
	if len(existing) > 0 {
		w.setNetworkTrouble(w.unsuitable(existing))
		return nil
	}
	if _, err := w.API().NetworkCreate(ctx, DefaultNetwork, options); err != nil {
		return fmt.Errorf("create the Docker network %s: %w", DefaultNetwork, err)
	}
	w.setNetworkTrouble("")
	w.Log.Info("Docker network created", "network", DefaultNetwork, "subnet", options.IPAM.Config[0].Subnet)
	return nil
}

// networkOptions describes the default network. It blocks until the IPv6 subnet is known.
func (w *Watcher) networkOptions(ctx context.Context) (client.NetworkCreateOptions, error) {
	options := client.NetworkCreateOptions{
		Driver:  plugin.Name,
		Options: map[string]string{driveropt.DefaultKey: "true", driveropt.MulticastKey: "true"},
		IPAM:    &network.IPAM{Driver: plugin.Name},
	}
	if w.Subnet.IsValid() {
		options.IPAM.Config = []network.IPAMConfig{{Subnet: w.Subnet}}
	} else {
		options.EnableIPv4 = new(false) // requires Docker 28
	}
	if w.Subnets6 != nil {
		_, subnet, err := w.Subnets6(ctx)
		if err != nil {
			return options, err
		}
		options.EnableIPv6, options.IPAM.Config = new(true), append(options.IPAM.Config, network.IPAMConfig{Subnet: subnet})
	}
	return options, nil
}

// unsuitable returns why the existing networks with the default name do not suit the overlay, or "".
func (w *Watcher) unsuitable(existing []network.Summary) string {
	const remedy = "remove it so that it is recreated"
	switch n := existing[0]; {
	case len(existing) > 1:
		return fmt.Sprintf("%d Docker networks have the name %s; remove all but one by ID", len(existing), n.Name)
	case n.Driver != plugin.Name:
		return fmt.Sprintf("Docker network %s uses the driver %s instead of %s; %s", n.Name, n.Driver, plugin.Name, remedy)
	case n.EnableIPv6 != (w.Subnets6 != nil):
		return fmt.Sprintf("IPv6 is on for only one of Docker network %s and the overlay; %s", n.Name, remedy)
	case len(n.IPAM.Config) == 1 && w.Subnet.IsValid() && n.IPAM.Config[0].Subnet != w.Subnet:
		return fmt.Sprintf("Docker network %s has the subnet %s, but the overlay has %s; %s", n.Name, n.IPAM.Config[0].Subnet, w.Subnet, remedy)
	}
	return ""
}

// setNetworkTrouble records what is wrong with the default network, or "", and logs each new trouble.
func (w *Watcher) setNetworkTrouble(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if text != "" && text != w.networkTrouble {
		w.Log.Warn("default Docker network is not usable", "reason", text)
	}
	w.networkTrouble = text
}
