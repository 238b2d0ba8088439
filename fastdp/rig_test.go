package fastdp

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/vswitch"
)

// bench is a datapath over a kernel in memory, with real links.
type bench struct {
	*testbed.Rig
	*Datapath
	stop    func()
	prepare func(*Datapath) // called before it runs; nil: nothing is to be done
}

// bubble runs a test with a bench in a bubble of synctest.
func bubble(t *testing.T, test func(t *testing.T, r *bench)) {
	synctest.Test(t, func(t *testing.T) {
		r := &bench{Rig: testbed.NewRig(t)}
		defer r.Conn.Close()
		r.start(nil)
		defer func() { r.stop() }()
		test(t, r)
	})
}

// start starts a datapath, which takes over what is in the kernel.
func (r *bench) start(change func(*Config)) {
	r.Forwarder = vswitch.NewForwarder(testbed.Self)
	c := Config{Self: testbed.Self, Forwarder: r.Forwarder, Readers: 2, Sweep: time.Hour, ODP: r.ODP()}
	if change != nil {
		change(&c)
	}
	d, err := New(c)
	require.NoError(r.T, err)
	r.Datapath = d
	if r.prepare != nil {
		r.prepare(d)
	}
	r.stop = r.Start(d, d.Overlays()...)
	require.True(r.T, d.Status().Running, d.Status().Problem)
}

// consistent checks that the status and the kernel agree on the flows, and returns them.
func (r *bench) consistent() map[translate.FlowKey][]translate.Action {
	r.T.Helper()
	flows, kinds := r.Flows(), map[string]int{}
	for k := range flows {
		kinds[k.Kind.String()]++
	}
	require.Equal(r.T, kinds, r.Status().Flows)
	return flows
}
