package cli

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab"
)

// The shop is the three-tier application that `weaver demo --ui` runs, so that the workload map has
// something to show. Its pods are network namespaces, and goroutines send its traffic over real sockets.

// A tier is a group of identical pods.
type tier struct {
	name, kind string
	replicas   int
	port       uint16 // 0 if the pods do not listen
	calls      []call
}

// A call is a request that each pod of a tier repeats to each pod of another tier.
type call struct {
	to       string
	response uint32 // bytes
	every    time.Duration
}

// tiers describes the application. The policy in [ShopManifest] denies the calls from web to db.
var tiers = []tier{
	{"gateway", "Deployment", 1, 0, []call{{"web", 200_000, 250 * time.Millisecond}}},
	{"web", "Deployment", 3, 80, []call{{"api", 8_000, 500 * time.Millisecond}, {"db", 1, 5 * time.Second}}},
	{"api", "Deployment", 2, 8080, []call{{"db", 40_000, 500 * time.Millisecond}, {"cache", 500, 250 * time.Millisecond}}},
	{"db", "StatefulSet", 1, 5432, nil},
	{"cache", "StatefulSet", 1, 6379, nil},
}

const (
	shopNamespace = "shop"
	callTimeout   = 2 * time.Second
)

type pod struct {
	tier
	name string
	addr netip.Addr
	ns   *lab.Namespace
}

func pods() (list []pod) {
	addr := netip.MustParseAddr("10.2.1.1")
	for _, t := range tiers {
		for i := range t.replicas {
			list, addr = append(list, pod{tier: t, name: fmt.Sprintf("%s-%d", t.name, i), addr: addr}), addr.Next()
		}
	}
	return list
}

// ShopManifest returns the application's pods and its network policy, for the flag --network-policies.
func ShopManifest() []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "{kind: NetworkPolicy, metadata: {name: db, namespace: %s}, spec: {podSelector: {matchLabels: {app: db}}, "+
		"ingress: [{from: [{podSelector: {matchLabels: {app: api}}}]}]}}\n", shopNamespace)
	for _, p := range pods() {
		fmt.Fprintf(&b, "---\n{kind: Pod, metadata: {name: %s, namespace: %s, labels: {app: %[3]s}, "+
			"ownerReferences: [{kind: %[4]s, name: %[3]s, controller: true}]}, status: {podIPs: [{ip: %[5]s}]}}\n",
			p.name, shopNamespace, p.tier.name, p.kind, p.addr)
	}
	return []byte(b.String())
}

// RunShop spreads the pods over the hosts of a cluster, and sends their traffic until ctx is done.
func RunShop(ctx context.Context, cluster *demo.Cluster) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	all := pods()
	for i := range all {
		if err := all[i].start(ctx, cluster.Hosts[i%len(cluster.Hosts)], &running); err != nil {
			return fmt.Errorf("start pod %s: %w", all[i].name, err)
		}
	}
	for _, from := range all {
		for _, c := range from.calls {
			for _, to := range all {
				if to.tier.name == c.to {
					running.Go(func() { from.repeat(ctx, c, netip.AddrPortFrom(to.addr, to.port)) })
				}
			}
		}
	}
	<-ctx.Done()
	return nil
}

// start attaches the pod to a host, and serves its port until ctx is done.
func (p *pod) start(ctx context.Context, h *demo.Host, running *sync.WaitGroup) (err error) {
	if p.ns, err = h.AddContainer(p.name); err != nil {
		return err
	}
	_, err = h.Client.Attach(ctx, api.AttachRequest{
		NetNS: p.ns.Path(), ID: p.name, Pod: &api.Pod{Namespace: shopNamespace, Name: p.name}, Addresses: []netip.Prefix{netip.PrefixFrom(p.addr, 24)},
	})
	if err != nil || p.port == 0 {
		return err
	}
	l, err := p.ns.Listen("tcp", netip.AddrPortFrom(p.addr, p.port).String())
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = l.Close() })
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			running.Go(func() { respond(ctx, conn) })
		}
	})
	return nil
}

// respond answers each request, which is the size of the response.
func respond(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for size := uint32(0); binary.Read(conn, binary.BigEndian, &size) == nil; {
		_, _ = conn.Write(make([]byte, size)) // after an error, the next read fails too
	}
}

// repeat makes a call again and again. Failures are part of the demo, so it ignores them.
func (p *pod) repeat(ctx context.Context, c call, to netip.AddrPort) {
	for tick := time.Tick(c.every); ctx.Err() == nil; {
		_ = p.call(ctx, c, to)
		select {
		case <-tick:
		case <-ctx.Done():
		}
	}
}

func (p *pod) call(ctx context.Context, c call, to netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := p.ns.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if err := binary.Write(conn, binary.BigEndian, c.response); err != nil {
		return err
	}
	_, err = io.CopyN(io.Discard, conn, int64(c.response))
	return err
}
