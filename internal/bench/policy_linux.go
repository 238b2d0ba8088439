package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
)

// largeCluster has 5,000 pods and 1,000 policies, and a number of cluster-wide policies.
type largeCluster struct{ ClusterPolicies int }

var large = policytest.Large{Namespaces: 100, Pods: 50}

// serve stands in for the API server.
func (l *largeCluster) serve(ctx context.Context, e *enforce.Enforcer) error {
	objects := policy.NewState()
	large.Fill(objects)
	objects.SetClusterPolicies(large.ClusterPolicies(l.ClusterPolicies))
	e.Sync(objects.Objects(), nil)

	<-ctx.Done()
	return nil
}

// runPolicy measures what network policies cost between two pods that are isolated in both directions and
// may talk to each other. The daemon enforces the policies with its gate, so the result includes the labels and
// the seals. Both modes pass bridged packets through conntrack, like every node with services.
func runPolicy(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("policy", 21, 1)
	var cluster largeCluster
	o.IntVar(&cluster.ClusterPolicies, "cluster-policies", 100, "number of cluster-wide policies")
	if err := o.parse(args); err != nil {
		return err
	}

	// The host also has a pod of each other namespace, so that it needs their rules.
	pods := []policy.Pod{large.Pod(0, 0), large.Pod(0, 1)}
	for n := 1; n < large.Namespaces; n++ {
		pods = append(pods, large.Pod(n, 0))
	}

	return o.runComparison(ctx, out, []mode{
		{name: "without", about: "no policies", setup: withPods(weaverConfig{}, pods)},
		{name: "with", about: "with policies", reference: "without", setup: withPods(weaverConfig{Cluster: &cluster}, pods)},
	}, []figure{streamFigure, connectionsFigure})
}

// withPods returns a set-up that attaches pods to a daemon on the first host. The first two pods are the
// pair's containers.
func withPods(c weaverConfig, pods []policy.Pod) func(context.Context, *pair) error {
	return func(ctx context.Context, p *pair) error {
		c.Name = hostPeer(0)
		c.Mode = "bridge"
		c.Range = netip.MustParsePrefix("10.32.0.0/12")
		c.Socket = filepath.Join(p.dir, "host1.sock")
		p.clients[0] = api.NewClient(c.Socket)
		if err := p.weaver(ctx, 0, c); err != nil {
			return err
		}

		for i, pod := range pods {
			if err := p.attachPod(ctx, i, pod); err != nil {
				return fmt.Errorf("pod %s: %w", pod, err)
			}
		}

		return p.hosts[0].Do(func() error {
			filterBridge := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("1"), 0)
			return errors.Join(filterBridge, trackConnections(), forgetClosed())
		})
	}
}

func (p *pair) attachPod(ctx context.Context, i int, pod policy.Pod) error {
	ns, err := p.hosts[0].Container(fmt.Sprint("pod", i))
	if err != nil {
		return err
	}
	if i < len(p.containers) {
		p.containers[i] = ns
		p.addrs[i] = pod.Addrs[0]
	}

	_, err = p.clients[0].Attach(ctx, api.AttachRequest{
		NetNS:     ns.Path(),
		ID:        ns.Name(),
		Pod:       &api.Pod{Namespace: pod.Namespace, Name: pod.Name},
		Addresses: []netip.Prefix{netip.PrefixFrom(pod.Addrs[0], 12)},
	})
	return err
}
