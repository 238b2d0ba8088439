package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab"
)

// A nodeFixture is a node with the same workloads and the same cluster as the measured daemon.
type nodeFixture struct {
	inputs
	node       *node.Node
	workloads  []node.Workload
	namespaces []*lab.Namespace // of the workloads, and then a spare namespace
}

func (f *nodeFixture) about() string {
	return fmt.Sprintf("node: %d workloads, %s", f.in.count(usualWorkloads), f.in.aboutCluster())
}

func (f *nodeFixture) calls(ctx context.Context) []call {
	workload := func() node.Workload { return pick(f.random, f.workloads) }
	route := node.Route{Prefix: netip.MustParsePrefix("192.168.7.0/24")}

	return []call{
		{item("node.Node.Workload"), func() error { return found(f.node.Workload(workload().ID)) }},
		{item("node.Node.Find"), func() error { return errorOf(f.node.Find(f.namespaces[f.random.IntN(len(f.workloads))].Path())) }},
		{item("node.Node.Ready"), func() error { return f.node.Ready() }},
		{item("node.Node.Decide"), value(func() any {
			from, to := workload().Addresses[0].Addr(), workload().Addresses[0].Addr()
			return f.node.Decide(allow.Connection{Source: from, Destination: to, Protocol: allow.TCP, Port: 80})
		})},
		{listing("node.Node.Workloads"), value(func() any { return f.node.Workloads() })},
		{listing("node.Node.Status"), value(func() any { return f.node.Status() })},
		{listing("node.Node.Export"), func() error { return errorOf(f.node.Export(ctx)) }},
		{item("node.Node.Save and Load"), func() error {
			return errors.Join(f.node.Save("key", f.random.Uint32()), errorOf(f.node.Load("key", new(uint32))))
		}},
		{item("node.Node.Update, a label"), paced(func() error {
			return f.node.Update(ctx, workload().ID, func(w *node.Workload) error {
				w.Labels = map[string]string{"version": fmt.Sprint(f.random.Uint32())}
				return nil
			})
		})},
		{item("node.Node.Attach and Detach"), paced(
			func() error {
				spare := f.namespaces[len(f.workloads)]
				return errorOf(f.node.Attach(ctx, node.Request{ID: "spare", NetNS: spare.Path(), Names: []string{"spare"}}))
			},
			func() error { return f.node.Detach(ctx, "spare") })},
		{item("node.Node.AddRoute and RemoveRoute"), paced(
			func() error { return errorOf(f.node.AddRoute(ctx, route)) },
			func() error { return f.node.RemoveRoute(ctx, route) })},
		{item("node.Node.ExposeNetwork and HideNetwork"), paced(
			func() error { return errorOf(f.node.ExposeNetwork(ctx, f.in.networks()[0])) },
			func() error { return f.node.HideNetwork(ctx, f.in.networks()[0]) })},
	}
}

func (f *nodeFixture) open(ctx context.Context, g *group, dir string) error {
	l, _, err := g.openLab()
	if err != nil {
		return err
	}
	if err := g.startOthers(ctx, othersConfig{Input: f.in, Listen: othersAddr}); err != nil {
		return err
	}

	f.node, err = node.Join(ctx, node.Config{
		Dir: dir, Peers: []string{othersAddr}, Password: benchPassword, Range: netip.MustParsePrefix(scaleRange),
		Tune: func(s *node.Settings) {
			s.Mesh.Name = hostPeer(0)
			s.Resolver.ResolvConf = os.DevNull
		},
	})
	if err != nil {
		return err
	}
	g.add(f.node.Close)
	if err := f.in.awaitTables(ctx, f.node.Parts().Names, f.node.Parts().Networks); err != nil {
		return err
	}

	plans := f.in.workloads()
	host, err := l.Host("unused") // only the namespaces are needed
	if err != nil {
		return err
	}
	if f.namespaces, err = addContainers(host, "w", len(plans)+1); err != nil {
		return err
	}
	for i, p := range plans {
		if err := f.attach(ctx, p, f.namespaces[i]); err != nil {
			return fmt.Errorf("attach %s: %w", p.name, err)
		}
	}
	return nil
}

func (f *nodeFixture) attach(ctx context.Context, p workloadPlan, ns *lab.Namespace) error {
	r := node.Request{ID: p.name, NetNS: ns.Path(), Names: []string{p.name}, Network: p.network, Service: p.service}
	if p.allowed != "" {
		list, err := allow.Parse(p.allowed)
		if err != nil {
			return err
		}
		r.AllowFrom, r.AllowTo = list, list
	}

	w, err := f.node.Attach(ctx, r)
	f.workloads = append(f.workloads, w)
	return err
}
