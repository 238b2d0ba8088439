package main

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/nft"
	"github.com/overweave/overweave/examples/weaver/policy/podlab"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/internal/host/firewall"
)

// runPolicy measures what network policies cost between two pods that are isolated in both directions and
// may talk to each other. The host has the rules of a cluster with 5,000 pods and 1,000 policies. Both
// modes track connections, like every node with services.
func runPolicy(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("policy", 21, 1)
	clusterPolicies := o.Int("cluster-policies", 100, "number of cluster-wide policies")
	if err := o.parse(args); err != nil {
		return err
	}
	return o.runComparison(ctx, out, []mode{
		{name: "without", about: "no policies", setup: setupPods(false, 0)},
		{name: "with", about: "with policies", reference: "without", setup: setupPods(true, *clusterPolicies)},
	}, []figure{streamFigure, connectionsFigure})
}

// setupPods puts two pods of the same app on one node.
func setupPods(enforce bool, clusterPolicies int) func(context.Context, *pair) error {
	return func(_ context.Context, p *pair) error {
		node, err := podlab.New(p.lab, "node", netip.MustParsePrefix("10.32.255.254/12"))
		if err != nil {
			return err
		}
		large, compiler := policytest.Large{Namespaces: 100, Pods: 50}, policy.NewCompiler()
		large.Fill(compiler)
		compiler.SetClusterPolicies(large.ClusterPolicies(clusterPolicies))
		for _, e := range large.Local(2) {
			compiler.Attach(e)
		}
		var ports []policy.Endpoint
		for i, name := range []string{"a", "b"} {
			spec := large.Pod(0, i)
			pod, err := node.Pod(name, netip.PrefixFrom(spec.Addrs[0], 12))
			if err != nil {
				return err
			}
			p.containers[i], p.addrs[i] = pod.Namespace, spec.Addrs[0]
			compiler.Attach(policy.Endpoint{ID: spec.String(), Pod: spec.NamespacedName, Addrs: spec.Addrs})
			ports = append(ports, policy.Endpoint{Port: pod.Port, MAC: pod.MAC, Addrs: pod.Addrs})
		}
		err = node.Do(func() error {
			_, err := firewall.Ensure(firewall.Rules{
				Bridge: podlab.Bridge, Exposed: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, Masquerade: true,
			})
			return errors.Join(err, nft.BridgeNetfilter(), forgetClosed())
		})
		if err != nil || !enforce {
			return err
		}
		ns, err := os.Open(node.Path())
		if err != nil {
			return err
		}
		defer ns.Close()
		settings := nft.Config{NetNS: int(ns.Fd())}
		return errors.Join(nft.NewFilter(settings).Apply(compiler.Rules()), nft.NewGuard(settings).Reset(ports))
	}
}
