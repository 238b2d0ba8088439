package enforce_test

import (
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
)

// TestAdoptedPodIsIsolatedBeforeActive starts with outdated objects, which must neither name the container
// nor end the rules of the other controller.
func TestAdoptedPodIsIsolatedBeforeActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "policies.json")
		e, stop := start(t, enforce.Config{Filter: &filter{}, File: file})
		former := policy.NamespacedName{Namespace: "y", Name: "former"}
		e.Sync(policy.Objects{Pods: []policy.Pod{{NamespacedName: former, Addrs: []netip.Addr{addrA}}}}, nil)
		stop()

		f := &filter{}
		var calls, callsWhileOpen atomic.Int32
		e, stop = start(t, enforce.Config{
			Filter:  f,
			File:    file,
			Adopted: []policy.Endpoint{{ID: "1", Addrs: []netip.Addr{addrA}}, {ID: "2", Addrs: []netip.Addr{addrB}}},
			Active: func() error {
				calls.Add(1)
				if !f.denies(toA) {
					callsWhileOpen.Add(1)
				}
				return nil
			},
		})
		defer stop()
		time.Sleep(time.Minute)
		require.Zero(t, calls.Load())

		e.Sync(policy.Objects{Pods: []policy.Pod{{NamespacedName: podA, Addrs: []netip.Addr{addrA}}}, Policies: []policy.Policy{denyAll}}, nil)
		time.Sleep(100 * time.Millisecond)
		require.EqualValues(t, 1, calls.Load())
		require.Zero(t, callsWhileOpen.Load())
		name, _ := e.PodOf("1")
		require.Equal(t, podA, name)

		// The kubelet reports the address of the second pod after the takeover.
		toB := policy.Connection{Source: addrA, Destination: addrB, Protocol: policy.TCP, Port: 80}
		require.False(t, f.denies(toB))
		e.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "b"}, Addrs: []netip.Addr{addrB}})
		time.Sleep(100 * time.Millisecond)
		require.True(t, f.denies(toB))
	})
}

func TestLeakRefusesOnlyNewSelectedPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{
			Filter:  f,
			Adopted: []policy.Endpoint{{ID: "1", Addrs: []netip.Addr{addrA}}},
			Leak:    func() string { return "IPVS" },
		})
		defer stop()
		e.Sync(policy.Objects{Pods: []policy.Pod{{NamespacedName: podA, Addrs: []netip.Addr{addrA}}}, Policies: []policy.Policy{denyAll}}, nil)
		require.NoError(t, e.Attach(t.Context(), endpointA), "a running pod stays attached")
		require.True(t, f.denies(toA))

		next := policy.Endpoint{ID: "2", Pod: policy.NamespacedName{Namespace: "x", Name: "b"}, Addrs: []netip.Addr{addrB}}
		require.ErrorContains(t, e.Attach(t.Context(), next), "cannot enforce it: IPVS")
		next.Pod.Namespace = "y"
		require.NoError(t, e.Attach(t.Context(), next), "no policy selects the pod")
		require.True(t, e.Status().Synced)
	})
}

// TestNewPolicySurvivesCrash starts a second run from the file of a run that had no orderly stop.
func TestNewPolicySurvivesCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "policies.json")
		e, stop := start(t, enforce.Config{Filter: &filter{}, File: file})
		defer stop()
		e.Sync(policy.Objects{}, nil)
		time.Sleep(31 * time.Second)
		e.SetPolicy(denyAll)
		time.Sleep(2 * time.Second)

		f := &filter{}
		_, stopNext := start(t, enforce.Config{Filter: f, File: file, Endpoints: []policy.Endpoint{endpointA}})
		defer stopNext()
		time.Sleep(100 * time.Millisecond)
		require.True(t, f.denies(toA))
	})
}
