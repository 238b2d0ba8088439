package docker

import (
	"errors"
	"maps"
	"sync"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

const (
	// optionsKey stores the options by the ID of the network.
	optionsKey = "docker/networkOptions"
	// multicastKey is where release 0.6 has stored true for each network whose multicast option is on. The
	// record applies to a network until the watcher has learned all of its options from Docker.
	multicastKey = "dockernetworks"
)

// networkOptions stores the options of Docker networks, because Docker answers no requests while it
// restarts containers after its own start. It implements [plugin.Options].
type networkOptions struct {
	multicast *storedMap[bool]
	all       *storedMap[driveropt.Options]
}

func loadNetworkOptions(n core.Records) networkOptions {
	return networkOptions{loadMap[bool](n, multicastKey), loadMap[driveropt.Options](n, optionsKey)}
}

func (o networkOptions) Load(network string) driveropt.Options {
	if options, known := o.all.get(network); known {
		return options
	}

	// The user may have turned the option off, so the default does not apply.
	if on, _ := o.multicast.get(network); !on {
		return driveropt.Options{Multicast: driveropt.MulticastOff}
	}
	return driveropt.Options{Multicast: driveropt.MulticastOn}
}

func (o networkOptions) Save(network string, options driveropt.Options) error {
	return o.all.set(network, options)
}

func (o networkOptions) Forget(network string) error {
	return errors.Join(o.multicast.delete(network), o.all.delete(network))
}

// storedMap is a map in a record of the node's state file. It is safe for concurrent use.
type storedMap[V comparable] struct {
	node   core.Records
	record string

	mu     sync.Mutex
	values map[string]V
}

func loadMap[V comparable](n core.Records, record string) *storedMap[V] {
	m := &storedMap[V]{node: n, record: record}
	_, _ = n.Load(record, &m.values) // an invalid record counts as missing
	return m
}

func (m *storedMap[V]) get(key string) (v V, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v, known = m.values[key]
	return v, known
}

func (m *storedMap[V]) set(key string, v V) error {
	return m.change(func(next map[string]V) { next[key] = v })
}

func (m *storedMap[V]) delete(key string) error {
	return m.change(func(next map[string]V) { delete(next, key) })
}

// change applies f to a copy of the map, which replaces the map once it is stored.
func (m *storedMap[V]) change(f func(map[string]V)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := map[string]V{}
	maps.Copy(next, m.values)
	f(next)
	if maps.Equal(next, m.values) {
		return nil
	}
	if err := m.node.Save(m.record, next); err != nil {
		return err
	}
	m.values = next
	return nil
}
