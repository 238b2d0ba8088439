package enforce_test

import (
	"fmt"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// BenchmarkLabelChange measures how long a change of a pod's labels takes to reach the kernel, in a cluster with 5,000 pods and 1,000
// policies, on a host with 200 pods. CPU time includes that of the kernel.
func BenchmarkLabelChange(b *testing.B) { withClusterPolicies(b, labelChange) }

// withClusterPolicies runs a benchmark without and with cluster-wide policies.
func withClusterPolicies(b *testing.B, f func(b *testing.B, clusterPolicies int)) {
	for _, n := range []int{0, 100} {
		b.Run(fmt.Sprint("cluster-policies=", n), func(b *testing.B) { f(b, n) })
	}
}

func labelChange(b *testing.B, clusterPolicies int) {
	large, filter, compiler := largeCluster(b, clusterPolicies)
	before, worst := cpuTime(b), time.Duration(0)
	n := 0
	for b.Loop() {
		p := large.Pod(n%large.Namespaces, n%large.Pods)
		p.Labels = map[string]string{"app": fmt.Sprintf("app%d", n%9), "tier": fmt.Sprint(n)}
		begin := time.Now()
		compiler.SetPod(p)
		require.NoError(b, filter.Apply(compiler.Update()))
		worst = max(worst, time.Since(begin))
		n++
	}
	b.ReportMetric(float64((cpuTime(b)-before).Microseconds())/float64(n), "cpu-µs/op")
	b.ReportMetric(float64(worst.Microseconds()), "worst-µs")
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	b.ReportMetric(float64(m.HeapAlloc)/(1<<20), "MiB")
	runtime.KeepAlive(compiler)
}

// BenchmarkReset measures how long all rules of the same host take.
func BenchmarkReset(b *testing.B) {
	withClusterPolicies(b, func(b *testing.B, clusterPolicies int) {
		_, filter, compiler := largeCluster(b, clusterPolicies)
		for b.Loop() {
			require.NoError(b, filter.Apply(compiler.Rules()))
		}
	})
}

func largeCluster(b *testing.B, clusterPolicies int) (policytest.Large, *lists.Filter, *policy.Compiler) {
	host, err := labtest.New(b).Host("host")
	require.NoError(b, err)
	ns, err := os.Open(host.Path())
	require.NoError(b, err)
	b.Cleanup(func() { _ = ns.Close() })
	large, compiler := policytest.Large{Namespaces: 100, Pods: 50}, policy.NewCompiler()
	large.Fill(compiler)
	compiler.SetClusterPolicies(large.ClusterPolicies(clusterPolicies))
	for _, e := range large.Local(2) {
		compiler.Attach(e)
	}
	begin := time.Now()
	u := compiler.Rules()
	steps := 0
	for _, c := range u.AddedChains {
		steps += len(c.Steps)
	}
	b.Logf("compiled in %s: %d chains, %d steps, %d entries, %d members", time.Since(begin), len(u.AddedChains), steps, len(u.AddedEntries), len(u.AddedMembers))
	filter := lists.NewFilter(lists.Config{NetNS: int(ns.Fd())})
	require.NoError(b, filter.Apply(u))
	go func() { _ = filter.Watch(b.Context(), func() {}) }() // as in the daemon; the filter then keeps its socket
	return large, filter, compiler
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
