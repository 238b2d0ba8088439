package kubernetes

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/dataplane"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
)

// isolatedAddrs is a packet filter that records the isolated addresses.
type isolatedAddrs map[netip.Addr]bool

func (f isolatedAddrs) Apply(u policy.Update) error {
	for _, s := range u.RemovedSubjects {
		delete(f, s.Addr)
	}
	for _, s := range u.AddedSubjects {
		f[s.Addr] = true
	}
	return nil
}

func (f isolatedAddrs) Check() error { return nil }

// newFeature returns a feature with the given enforcer, which may be nil, on a host without a bridge.
func newFeature(t *testing.T, enforcer *enforce.Enforcer) *Feature {
	s := &core.Services{IPAM: daemontest.Allocator(t), Plane: &dataplane.Plane{}}
	s.Log, s.Attachments = slog.New(slog.DiscardHandler), daemontest.Attachments(t, s.IPAM)
	f := &Feature{core: s, enforcer: enforcer}
	f.addHooks()
	return f
}

// TestPoliciesOfAdoptedPods checks that network policies apply to an adopted container whose address is that of a pod, and that the status
// names a pod that Weave Net has attached and the daemon does not see.
func TestPoliciesOfAdoptedPods(t *testing.T) {
	filter := isolatedAddrs{}
	policies, err := enforce.New(enforce.Config{Filter: filter})
	require.NoError(t, err)
	f := newFeature(t, policies)

	var o policy.Objects
	for _, name := range []string{"web", "db", "none"} { // the last one is no pod
		addr, err := f.core.IPAM.Allocate(t.Context(), name, netip.Prefix{})
		require.NoError(t, err)
		if name != "none" {
			o.Pods = append(o.Pods, policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "shop", Name: name}, Addrs: []netip.Addr{addr.Addr()}})
		}
		if name != "db" {
			require.NoError(t, f.core.Attachments.Put(api.Attachment{ID: name, Port: name, MAC: "0a:00:00:00:00:01", Addresses: []netip.Prefix{addr}}))
		}
	}
	isolateAll := func() {
		for _, att := range f.core.Attachments.List() {
			require.NoError(t, f.isolateAdopted(t.Context(), att))
		}
	}
	isolateAll()
	require.Empty(t, f.withoutPolicies(), "the cluster is not known yet")
	o.Policies = []policy.Policy{{NamespacedName: policy.NamespacedName{Namespace: "shop", Name: "deny"}, Isolate: [2]bool{policy.Ingress: true}}}
	policies.Sync(o, nil)
	require.Contains(t, f.withoutPolicies(), ": shop/db, shop/web")
	isolateAll()
	require.Equal(t, isolatedAddrs{o.Pods[0].Addrs[0]: true}, filter)
	web, _ := f.core.Attachments.Get("web")
	none, _ := f.core.Attachments.Get("none")
	require.Equal(t, &api.Pod{Namespace: "shop", Name: "web"}, web.Pod)
	require.Nil(t, none.Pod)
	require.Regexp(t, ": shop/db$", f.withoutPolicies())
}

// TestPoliciesSwitchedOn checks that policies apply to a pod that an earlier run without policies has attached, and that the state of the
// enforcer, of which the cluster is told, names a pod to which they do not apply.
func TestPoliciesSwitchedOn(t *testing.T) {
	f := newFeature(t, nil)
	var o policy.Objects
	for _, name := range []string{"web", "db"} {
		addr, err := f.core.IPAM.Allocate(t.Context(), name, netip.Prefix{})
		require.NoError(t, err)
		o.Pods = append(o.Pods, policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "shop", Name: name}, Addrs: []netip.Addr{addr.Addr()}})
		if name == "web" {
			require.NoError(t, f.isolate(t.Context(), api.Attachment{
				ID: name, Port: name, MAC: "0a:00:00:00:00:01", Addresses: []netip.Prefix{addr}, Pod: &api.Pod{Namespace: "shop", Name: name},
			}))
		}
	}
	f.cfg.Cluster = func(context.Context, *enforce.Enforcer) error { return nil }
	require.NoError(t, f.Init(f.core))
	f.enforcer.Sync(o, nil)
	require.Contains(t, f.enforcer.Status().Faults, "network policies do not apply to these pods until they are restarted: shop/db")
}

// TestPoliciesOfDetachedAddress checks that policies no longer apply to an address that was taken from a pod. The interface has lost it
// already, as after a first attempt that failed.
func TestPoliciesOfDetachedAddress(t *testing.T) {
	filter := isolatedAddrs{}
	policies, err := enforce.New(enforce.Config{Filter: filter})
	require.NoError(t, err)
	policies.Sync(policy.Objects{Policies: []policy.Policy{{
		NamespacedName: policy.NamespacedName{Namespace: "shop", Name: "deny"}, Isolate: [2]bool{policy.Ingress: true},
	}}}, nil)
	f := newFeature(t, policies)
	att := api.Attachment{ID: "web", Port: "web", MAC: "0a:00:00:00:00:01", Pod: &api.Pod{Namespace: "shop", Name: "web"}}
	for _, subnet := range []string{"10.32.1.0/24", "10.32.2.0/24"} {
		addr, err := f.core.IPAM.Allocate(t.Context(), att.ID, netip.MustParsePrefix(subnet))
		require.NoError(t, err)
		att.Addresses = append(att.Addresses, addr)
	}
	require.NoError(t, f.isolate(t.Context(), att))
	require.Len(t, filter, 2)

	kept, taken := att.Addresses[:1], att.Addresses[1:]
	att.Addresses = kept
	require.NoError(t, f.core.Attachments.Put(att))
	require.NoError(t, f.core.Attachments.Detach(t.Context(), api.DetachRequest{ID: att.ID, Addresses: taken}))
	require.Equal(t, isolatedAddrs{kept[0].Addr(): true}, filter)
	require.Equal(t, kept, f.core.Pools().Addresses(att.ID))
}
