package kubernetes

import (
	"context"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet"
)

// isolatedAddrs is a packet filter that records the isolated addresses.
type isolatedAddrs map[netip.Addr]bool

func (f isolatedAddrs) Apply(u acl.Update) error {
	for _, s := range u.RemovedSubjects {
		delete(f, s.Addr)
	}
	for _, s := range u.AddedSubjects {
		f[s.Addr] = true
	}
	return nil
}

func (isolatedAddrs) Check() error                                        { return nil }
func (isolatedAddrs) Disconnect(func(allow.Connection) bool) (int, error) { return 0, nil }
func (isolatedAddrs) Unlogged() uint64                                    { return 0 }

// start returns a feature with the given enforcer, which may be nil, in a daemon on a simulated host.
func start(t *testing.T, host daemontest.Host, prefix string, enforcer *enforce.Enforcer) *Feature {
	f := &Feature{cfg: Config{Off: true}, enforcer: enforcer}
	host.Open(core.Config{Range: daemontest.Range, DBPrefix: prefix}, core.Bind(f, func(d core.Daemon) error {
		f.core = d // Init would build an enforcer for the real kernel
		f.addHooks()
		return nil
	}))
	return f
}

func attach(t *testing.T, host daemontest.Host, f *Feature, r api.AttachRequest) api.Attachment {
	host.AddNetNS(r.NetNS)
	att, err := f.core.Attachments().Attach(t.Context(), r)
	require.NoError(t, err)
	return att
}

func podAt(name string, addr netip.Prefix) policy.Pod {
	return policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "shop", Name: name}, Addrs: []netip.Addr{addr.Addr()}}
}

// TestPoliciesOfAdoptedPods checks that network policies apply to an adopted container whose address is that of a pod, and that the status
// names a pod that Weave Net has attached and the daemon does not see.
func TestPoliciesOfAdoptedPods(t *testing.T) {
	host := daemontest.NewHost(t)
	f := start(t, host, "", nil)
	o := policy.Objects{Pods: []policy.Pod{podAt("web", attach(t, host, f, api.AttachRequest{NetNS: "web"}).Addresses[0])}}
	attach(t, host, f, api.AttachRequest{NetNS: "none"}) // not a pod
	host.Crash()

	f = start(t, host, "", nil) // it has no files, so it adopts both containers
	_, adopted := f.runningEndpoints()
	policies, err := enforce.New(enforce.Config{Filter: isolatedAddrs{}, Adopted: adopted})
	require.NoError(t, err)
	f.enforcer = policies // without the hooks, so that only this test labels pods

	addr, err := f.core.Pools().V4.Allocate(t.Context(), "db", netip.Prefix{})
	require.NoError(t, err)
	o.Pods = append(o.Pods, podAt("db", addr))
	require.Empty(t, f.unprotected(), "the cluster is not known yet")

	policies.Sync(o, nil)
	require.Regexp(t, ": shop/db$", f.unprotected())
	for _, w := range f.core.Workloads() {
		require.NoError(t, f.labelAdopted(t.Context(), w))
	}
	web, _ := f.core.Attachments().Get("web")
	none, _ := f.core.Attachments().Get("none")
	require.Equal(t, &api.Pod{Namespace: "shop", Name: "web"}, web.Pod)
	require.Nil(t, none.Pod)

	// The uncovered pod holds up the takeover only while a policy selects it, and Weave Net's rules exist.
	withRules := hostnet.Inspection{Done: true, WeaveNetPolicy: true}
	require.NoError(t, f.requireCovered(withRules))
	deny := policy.Policy{NamespacedName: policy.NamespacedName{Namespace: "shop", Name: "deny"}, Isolate: [2]bool{policy.Ingress: true}}
	policies.SetPolicy(deny)
	require.NoError(t, f.requireCovered(hostnet.Inspection{Done: true}))
	require.Error(t, f.takeover.check(f.requireCovered(withRules)))
	require.ErrorContains(t, f.awaitsTakeover(withRules), "isolated pods: shop/db; delete those pods")

	// The same holds for a leak and any running pod.
	require.ErrorContains(t, f.requireNoLeak(withRules, "IPVS"), "could not start again: IPVS")
	require.NoError(t, f.requireNoLeak(withRules, ""))
	require.NoError(t, f.requireNoLeak(hostnet.Inspection{Done: true}, "IPVS"))

	policies.DeletePolicy(deny.NamespacedName)
	require.NoError(t, f.requireNoLeak(withRules, "IPVS"))
	require.NoError(t, f.takeover.check(f.requireCovered(withRules)))
	policies.SetPolicy(deny)
	require.NoError(t, f.takeover.check(f.requireCovered(withRules)))
	require.NoError(t, f.awaitsTakeover(withRules), "a policy after the takeover")
}

// TestPoliciesSwitchedOn checks that policies apply to a pod that an earlier run without policies has attached, and that the state of the
// enforcer, of which the cluster is told, names a pod to which they do not apply.
func TestPoliciesSwitchedOn(t *testing.T) {
	host, dir := daemontest.NewHost(t), t.TempDir()
	f := start(t, host, dir, nil)
	web := attach(t, host, f, api.AttachRequest{NetNS: "web", Pod: &api.Pod{Namespace: "shop", Name: "web"}})
	db, err := f.core.Pools().V4.Allocate(t.Context(), "db", netip.Prefix{})
	require.NoError(t, err)
	o := policy.Objects{Pods: []policy.Pod{podAt("web", web.Addresses[0]), podAt("db", db)}}
	host.Crash()

	f = start(t, host, dir, nil)
	f.cfg.Cluster = func(context.Context, *enforce.Enforcer) error { return nil }
	require.NoError(t, f.buildPolicies(f.core))
	f.enforcer.Sync(o, nil)
	require.Contains(t, f.enforcer.Status().Faults, "network policies do not apply to these pods until they are restarted: shop/db")
}

// TestPoliciesOfDetachedAddress checks that policies no longer apply to an address that was taken from a pod.
func TestPoliciesOfDetachedAddress(t *testing.T) {
	filter := isolatedAddrs{}
	policies, err := enforce.New(enforce.Config{Filter: filter})
	require.NoError(t, err)
	policies.Sync(policy.Objects{Policies: []policy.Policy{{
		NamespacedName: policy.NamespacedName{Namespace: "shop", Name: "deny"}, Isolate: [2]bool{policy.Ingress: true},
	}}}, nil)
	host := daemontest.NewHost(t)
	f := start(t, host, "", policies)
	var att api.Attachment
	for _, subnet := range []string{"10.32.1.0/24", "10.32.2.0/24"} {
		att = attach(t, host, f, api.AttachRequest{NetNS: "web", Subnet: netip.MustParsePrefix(subnet), Pod: &api.Pod{Namespace: "shop", Name: "web"}})
	}
	require.Len(t, filter, 2)

	kept, taken := att.Addresses[:1], att.Addresses[1:]
	require.NoError(t, f.core.Attachments().Detach(t.Context(), api.DetachRequest{ID: att.ID, Addresses: taken}))
	require.Equal(t, isolatedAddrs{kept[0].Addr(): true}, filter)
	require.Equal(t, kept, f.core.Pools().Addresses(att.ID))
}
