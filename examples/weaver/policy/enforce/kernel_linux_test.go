package enforce_test

import (
	"context"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const patience = time.Minute

// TestKernel runs an Enforcer on a node with two pods, ends it, has another program remove its rules, and starts it again.
func TestKernel(t *testing.T) {
	node, err := podlab.New(labtest.New(t), "node", netip.MustParsePrefix("10.32.0.254/12"))
	require.NoError(t, err)
	a, err := node.Pod("x/a", netip.PrefixFrom(addrA, 12))
	require.NoError(t, err)
	b, err := node.Pod("x/b", netip.PrefixFrom(addrB, 12))
	require.NoError(t, err)
	l, err := a.Listen("tcp", "10.32.0.1:80")
	require.NoError(t, err)
	defer l.Close()
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	settings := lists.Config{NetNS: int(ns.Fd())}
	config := func() enforce.Config {
		return enforce.Config{
			Filter: lists.NewFilter(settings), Guard: lists.NewGuard(settings), Prepare: func() error { return node.Do(lists.BridgeNetfilter) },
			OpenLog: func() (enforce.Log, error) { return lists.OpenLog(settings) },
		}
	}
	own := policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC}
	objects := policy.Objects{Policies: []policy.Policy{denyAll}}
	dial := func(from interface {
		DialContext(context.Context, string, string) (net.Conn, error)
	}, limit time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		conn, err := from.DialContext(ctx, "tcp", "10.32.0.1:80")
		if err == nil {
			err = conn.Close()
		}
		return err
	}
	require.NoError(t, dial(b, patience))

	e, stop := start(t, config())
	e.Sync(objects, nil)
	require.NoError(t, e.Attach(t.Context(), own))
	denied := make(chan enforce.Denied, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { _ = e.Watch(ctx, func(d enforce.Denied) error { denied <- d; return nil }) }()
	require.Eventually(t, func() bool { // the log may open after the first packets
		require.Error(t, dial(b, 100*time.Millisecond))
		return len(denied) > 0
	}, patience, time.Millisecond)
	d := <-denied
	require.Equal(t, packetToA, d.Connection)
	require.Contains(t, d.String(), "policy x/deny isolates x/a (ingress)")
	require.NoError(t, dial(node, patience), "a node reaches its own pods")
	require.NoError(t, dial(a, patience), "a pod reaches itself")
	require.Empty(t, e.Status().Faults)
	stop()
	require.Error(t, dial(b, 100*time.Millisecond), "the rules stay when the process ends")

	c := config()
	c.Endpoints = []policy.Endpoint{own}
	e, stop = start(t, c)
	defer stop()
	require.Error(t, dial(b, 100*time.Millisecond), "no objects are known yet, so the old rules stay")
	e.Sync(objects, nil)
	require.Eventually(t, func() bool { return e.Status().Isolated == 1 }, patience, time.Millisecond)
	require.Error(t, dial(b, 100*time.Millisecond))

	conn, err := nftables.New(nftables.WithNetNSFd(int(ns.Fd())))
	require.NoError(t, err)
	conn.FlushRuleset()
	require.NoError(t, conn.Flush())
	require.Eventually(t, func() bool { return e.Status().Repairs == 1 }, patience, 10*time.Millisecond, "the removal is noticed")
	require.Eventually(t, func() bool { return dial(b, 100*time.Millisecond) != nil }, patience, time.Millisecond, "the rules are restored")
}

// TestKernelCountsUnloggedDenials sends denied packets faster than the kernel logs them.
func TestKernelCountsUnloggedDenials(t *testing.T) {
	node, err := podlab.New(labtest.New(t), "node", netip.MustParsePrefix("10.32.0.254/12"))
	require.NoError(t, err)
	a, err := node.Pod("x/a", netip.PrefixFrom(addrA, 12))
	require.NoError(t, err)
	b, err := node.Pod("x/b", netip.PrefixFrom(addrB, 12))
	require.NoError(t, err)
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	require.NoError(t, node.Do(lists.BridgeNetfilter))
	e, stop := start(t, enforce.Config{Filter: lists.NewFilter(lists.Config{NetNS: int(ns.Fd())})})
	defer stop()
	e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
	require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC}))

	conn, err := b.DialContext(t.Context(), "udp", "10.32.0.1:53")
	require.NoError(t, err)
	defer conn.Close()
	var sent uint64
	require.Eventually(t, func() bool {
		for range 1000 {
			if _, err := conn.Write(nil); err == nil {
				sent++
			}
		}
		return e.Status().Unreported > 0
	}, patience, 100*time.Millisecond)
	require.LessOrEqual(t, e.Status().Unreported, sent-500, "the first burst is logged")
}
