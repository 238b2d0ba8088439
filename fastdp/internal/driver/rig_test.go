package driver

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestMain(m *testing.M) {
	labtest.Enter()
	goleak.VerifyTestMain(m)
}

// bench is a driver over a kernel in memory.
type bench struct {
	*testbed.Rig
	*Driver
	stop func()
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

// testConfig returns a configuration that sweeps when the test says so.
func testConfig() Config {
	return Config{
		Forwarder: vswitch.NewForwarder(testbed.Self), Name: "datapath", Port: 6784, Handlers: 2, MaxFlows: 1 << 18,
		Retention: keeper.Config{Hold: time.Minute, Sweep: 5 * time.Second},
		Sweep:     time.Hour, Idle: 5 * time.Minute, Log: slog.New(slog.DiscardHandler),
		ConnUID: func([]byte) (uint64, bool) { return 0, false },
	}
}

// start starts a driver, which takes over what is in the kernel.
func (r *bench) start(change func(*Config)) {
	c := testConfig()
	c.ODP = r.ODP()
	if change != nil {
		change(&c)
	}
	r.Forwarder, r.Driver = c.Forwarder, New(c)
	r.stop = r.Start(keptDriver{r.Driver}, testbed.Tunnels{Owner: r.Driver})
	require.True(r.T, r.Status().Running, r.Status().Problem)
}

// keptDriver runs a Driver together with its Keeper, as a datapath does.
type keptDriver struct{ *Driver }

func (d keptDriver) Run(ctx context.Context) error {
	var keeping sync.WaitGroup
	defer keeping.Wait()
	keeping.Go(func() { d.keeper.Run(ctx) })
	return d.Driver.Run(ctx)
}

// consistent checks that the flow table and the kernel agree, and returns the flows.
func (r *bench) consistent() map[translate.FlowKey][]translate.Action {
	r.T.Helper()
	have := r.Flows()
	n := 0
	r.flows.Each(func(k translate.FlowKey, e *flowtable.Entry) {
		n++
		actions, ok := have[k]
		require.True(r.T, ok, "not in the kernel: %+v", k)
		require.True(r.T, translate.SameActions(e.Actions, actions), "%+v: %+v", k, actions)
	})
	require.Len(r.T, have, n)
	return have
}
