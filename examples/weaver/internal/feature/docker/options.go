package docker

import (
	"sync"

	"github.com/overweave/overweave/examples/weaver/internal/store"
)

// keyDockerNetworks is the key for the options of Docker networks: JSON, true for multicast, by ID of the network.
const keyDockerNetworks = "dockernetworks"

// networkOptions stores the options of Docker networks, since Docker answers no questions while it calls the plugin.
type networkOptions struct {
	store *store.Store
	mu    sync.Mutex
	unset map[string]bool // without a state file
}

func (o *networkOptions) load() map[string]bool {
	all := map[string]bool{}
	if o.store == nil {
		if o.unset == nil {
			o.unset = all
		}
		return o.unset
	}
	o.store.Get(keyDockerNetworks, &all)
	return all
}

func (o *networkOptions) change(f func(all map[string]bool)) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := o.load()
	f(all)
	return o.store.Set(keyDockerNetworks, all)
}

func (o *networkOptions) Multicast(network string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.load()[network]
}

func (o *networkOptions) SetMulticast(network string, on bool) error {
	if o.Multicast(network) == on {
		return nil
	}
	return o.change(func(all map[string]bool) { all[network] = on })
}

func (o *networkOptions) Forget(network string) error {
	return o.change(func(all map[string]bool) { delete(all, network) })
}
