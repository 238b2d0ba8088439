package fastdp_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/presence"
)

func TestEchoWithBridge(t *testing.T) {
	labtest.RequireTAP(t)
	s := newSites(t, 2)
	for _, at := range s.all {
		s.bridge(at)
	}
	testEcho(s, func(c *fastdp.Config) { c.Bridge, c.UserPort = "weave", "vethwe-bridge" })
}

func TestEchoWithOpenVSwitch(t *testing.T) {
	if labtest.RequireOpenVSwitch(t) {
		testEcho(newSites(t, 2), func(*fastdp.Config) {})
	}
}

// testEcho checks that the evidence for presence follows the kernel of a host whose daemon has stopped.
func testEcho(s *sites, backend func(*fastdp.Config)) {
	t, a, b := s.t, s.all[0], s.all[1]
	start := func(at *site) {
		spec := s.spec(at, nil, nil, true)
		common := spec.config
		spec.config = func(c *fastdp.Config) {
			common(c)
			backend(c)
		}
		at.node = s.w.join(t, spec)
		s.running(at)
	}
	echoes := func() bool { return a.node.fwd.Evidence(b.node.name).Echo == presence.Up }
	await := func(forwards bool, when string) {
		t.Helper()
		require.Eventually(t, func() bool { return echoes() == forwards }, patience, pollEvery, when)
	}
	start(a)
	start(b)
	c := s.w.connect(t, a.node, b.node, nil)
	c.awaitUse(t, "fastdp2")
	require.Eventually(t, func() bool { return a.node.dp.Reflectors() == 1 && b.node.dp.Reflectors() == 1 }, patience, pollEvery)
	require.False(t, echoes(), "the daemon is running")

	c.close()
	s.w.leave(b.node)
	await(true, "the connection has closed")
	b.node.stop()

	require.NoError(t, b.wire.Cut())
	await(false, "the host has failed")
	require.NoError(t, b.wire.Heal())
	await(true, "the kernel answers without its daemon")

	a.node.stop()
	start(a)
	await(true, "this daemon has restarted too")

	start(b)
	s.w.connect(t, a.node, b.node, nil).awaitUse(t, "fastdp2")
	await(false, "the daemon is back")
}
