package metrics_test

import (
	"log"
	"os"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/metrics"
)

// Export the status of a replicated map. The status of every other engine works the same way.
func Example() {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1})
	m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "kv"})
	if err != nil {
		log.Fatal(err)
	}
	if err := m.Set("colour", []byte("blue")); err != nil {
		log.Fatal(err)
	}
	if err := metrics.WriteText(os.Stdout, metrics.Read("kv", m.Status())); err != nil {
		log.Fatal(err)
	}
	// Output:
	// # TYPE kv_keys gauge
	// kv_keys 1
	// # TYPE kv_malformed_total counter
	// kv_malformed_total 0
	// # TYPE kv_pulled_bytes_total counter
	// kv_pulled_bytes_total 0
	// # TYPE kv_pulls_total counter
	// kv_pulls_total 0
	// # TYPE kv_timeouts_total counter
	// kv_timeouts_total 0
	// # TYPE kv_tombstones gauge
	// kv_tombstones 0
	// # TYPE kv_writers gauge
	// kv_writers 1
}
