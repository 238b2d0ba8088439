package enforce_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// withDenyRules runs a benchmark on a node with 50 pods, in a cluster of 1,250 pods and 250 policies.
// The cluster has no cluster-wide policies, one Deny rule for all ports between the benchmark's
// namespace and another, or 100 cluster-wide policies.
func withDenyRules(b *testing.B, f func(*testing.B, *podlab.Node, *policy.Compiler, *lists.Filter)) {
	named := func(n int) policy.Selector {
		return policy.Equal(map[string]string{"kubernetes.io/metadata.name": benchCluster.Namespace(n)})
	}
	deny := policy.ClusterPolicy{Name: "deny", Tier: policy.Admin, Namespaces: named(1)}
	deny.Rules[policy.Ingress] = []policy.ClusterRule{{Action: policy.ActionDeny, Rule: policy.Rule{Peers: []policy.Peer{{Namespaces: new(named(0))}}}}}
	for _, list := range [][]policy.ClusterPolicy{nil, {deny}, benchCluster.ClusterPolicies(100)} {
		b.Run(fmt.Sprint("cluster-policies=", len(list)), func(b *testing.B) {
			node, err := podlab.New(labtest.New(b), "node")
			require.NoError(b, err)
			require.NoError(b, node.Do(lists.BridgeNetfilter))
			ns, err := os.Open(node.Path())
			require.NoError(b, err)
			b.Cleanup(func() { _ = ns.Close() })
			compiler, filter := policy.NewCompiler(), lists.NewFilter(lists.Config{NetNS: int(ns.Fd())})
			benchCluster.Fill(compiler)
			compiler.SetClusterPolicies(list)
			for _, e := range benchCluster.Local(2) {
				compiler.Attach(e)
			}
			require.NoError(b, filter.Apply(compiler.Rules()))
			go func() { _ = filter.Watch(b.Context(), func() {}) }()
			f(b, node, compiler, filter)
		})
	}
}

var benchCluster = policytest.Large{Namespaces: 25, Pods: 50}

// BenchmarkAddPod measures the part of CNI ADD that policies cause, for a pod whose address the API
// server has not reported yet.
func BenchmarkAddPod(b *testing.B) {
	withDenyRules(b, func(b *testing.B, _ *podlab.Node, compiler *policy.Compiler, filter *lists.Filter) {
		pod := benchCluster.Pod(0, 0)
		pod.Name, pod.Addrs = "new", nil
		compiler.SetPod(pod)
		endpoint := policy.Endpoint{ID: "new", Pod: pod.NamespacedName, Addrs: []netip.Addr{netip.MustParseAddr("10.33.0.1")}}
		endpoint.Subnets = []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}
		var used time.Duration
		for b.Loop() {
			before := cpuTime(b)
			compiler.Attach(endpoint)
			require.NoError(b, filter.Apply(compiler.Update()))
			used += cpuTime(b) - before
			compiler.Detach(endpoint.ID)
			require.NoError(b, filter.Apply(compiler.Update()))
		}
		b.ReportMetric(float64(used.Microseconds())/float64(b.N), "cpu-µs/op")
	})
}

// BenchmarkConnect measures the CPU time of a TCP connection between two pods of a namespace. The
// kernel forwards the packets in the sender's system calls, so the time includes the rules.
func BenchmarkConnect(b *testing.B) {
	withDenyRules(b, func(b *testing.B, node *podlab.Node, _ *policy.Compiler, _ *lists.Filter) {
		client, errClient := node.Pod("client", netip.PrefixFrom(benchCluster.Pod(0, 0).Addrs[0], 12))
		server, errServer := node.Pod("server", netip.PrefixFrom(benchCluster.Pod(0, 7).Addrs[0], 12))
		require.NoError(b, errors.Join(errClient, errServer))
		l, err := server.Listen("tcp", netip.AddrPortFrom(server.Addrs[0], 80).String())
		require.NoError(b, err)
		defer l.Close()
		require.NoError(b, client.Do(func() error {
			before := cpuTime(b)
			for range b.N {
				conn, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
				if err != nil {
					return err
				}
				accepted, err := l.Accept()
				if err != nil {
					return err
				}
				if err := errors.Join(conn.SetLinger(0), conn.Close(), accepted.Close()); err != nil {
					return err
				}
			}
			b.ReportMetric(float64((cpuTime(b)-before).Nanoseconds())/1000/float64(b.N), "cpu-µs/op")
			return nil
		}))
	})
}
