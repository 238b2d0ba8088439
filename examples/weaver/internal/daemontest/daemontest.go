// Package daemontest builds parts of the daemon for the tests of the core and the features.
package daemontest

import (
	"net/netip"
	"testing"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// Range is the address range that tests use.
var Range = netip.MustParsePrefix("10.32.0.0/16")

// Host is a simulated host without peers.
type Host struct {
	*nodetest.Host
	t *testing.T
}

// NewHost returns a host whose daemon is stopped when the test ends.
func NewHost(t *testing.T) Host { return Host{nodetest.NewNetwork(t, 0).Host("host"), t} }

// Open starts the core of a daemon, and initializes the features without running them.
func (h Host) Open(c core.Config, features ...core.Binding) *core.Services {
	h.t.Helper()
	c, err := c.WithDefaults()
	must(h.t, err)
	s, err := core.Open(h.t.Context(), c, h.Join, features...)
	must(h.t, err)
	return s
}
