package flows

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/fastdp/flowlog"
)

// TestSuggest evaluates the suggested policies for every pair of addresses and every port.
func TestSuggest(t *testing.T) {
	pod := func(addr, namespace, name string, labels map[string]string) policy.Pod {
		return policy.Pod{NamespacedName: policy.NamespacedName{Namespace: namespace, Name: name}, Labels: labels, Addrs: []netip.Addr{netip.MustParseAddr(addr)}}
	}
	ends := map[string]policy.Pod{
		"web":      pod("10.0.0.1", "shop", "web", map[string]string{"app": "web", "pod-template-hash": "old"}),
		"new web":  pod("10.0.0.2", "shop", "web-2", map[string]string{"app": "web", "pod-template-hash": "new"}),
		"db":       pod("10.0.0.3", "shop", "Web", map[string]string{"app": "db"}), // its policy's name collides
		"idle":     pod("10.0.0.4", "shop", "idle", map[string]string{"app": "idle"}),
		"dns":      pod("10.0.0.5", "system", "dns", map[string]string{"app": "dns"}),
		"impostor": pod("10.0.0.6", "other", "web", map[string]string{"app": "web"}),
		"node":     pod("10.0.0.7", "", "", nil),
		"client":   pod("192.0.2.1", "", "", nil),
	}
	edge := func(from, to string, protocol policy.Protocol, port uint16, change func(*Edge)) Edge {
		end := func(p policy.Pod) flowlog.Endpoint {
			return flowlog.Endpoint{Addr: p.Addrs[0], Identity: flowlog.Identity{Name: p.Name, Namespace: p.Namespace}}
		}
		e := Edge{
			Protocol: uint8(protocol), Source: end(ends[from]), Destination: end(ends[to]), Replied: true,
			SourceLabels: ends[from].Labels, DestinationLabels: ends[to].Labels,
		}
		if e.Destination.Port = port; change != nil {
			change(&e)
		}
		return e
	}
	edges := []Edge{
		edge("web", "db", policy.TCP, 1, nil),
		edge("web", "dns", policy.UDP, 2, func(e *Edge) { e.Replied = false }),
		edge("db", "client", policy.TCP, 2, func(e *Edge) {
			e.Destination.Identity = flowlog.Identity{Name: "agent", Namespace: "shop", HostNetwork: true}
		}),
		edge("client", "web", policy.TCP, 1, func(e *Edge) { e.SourceNAT = ends["node"].Addrs[0] }),
		edge("node", "db", policy.TCP, 2, func(e *Edge) { e.FromNode = true }),
		edge("idle", "db", policy.TCP, 1, func(e *Edge) { e.Replied = false }),
		edge("idle", "db", policy.UDP, 1, func(e *Edge) { e.Replied, e.Denied = false, 1 }),
		edge("web", "db", 1, 0, nil),
	}
	text, warnings, err := Suggest("shop", edges)
	require.NoError(t, err)
	require.Equal(t, []string{"icmp from shop/web to shop/Web is not allowed, because a policy can name only TCP, UDP and SCTP"}, warnings)
	slices.Reverse(edges)
	again, _, _ := Suggest("shop", edges)
	require.Equal(t, string(text), string(again))

	state, problems, err := kube.Read(bytes.NewReader(text))
	require.NoError(t, err)
	require.Empty(t, problems)
	for _, p := range ends {
		if p.Namespace != "" {
			state.SetPod(p)
		}
	}
	var allowed []string
	for from, source := range ends {
		for to, destination := range ends {
			for _, protocol := range []policy.Protocol{policy.TCP, policy.UDP} {
				for _, port := range []uint16{1, 2} {
					c := policy.Connection{Source: source.Addrs[0], Destination: destination.Addrs[0], Protocol: protocol, Port: port}
					if from != to && (source.Namespace == "shop" || destination.Namespace == "shop") && policy.Decide(state, c).Verdict != policy.Deny {
						allowed = append(allowed, from+">"+to+" "+portText(uint8(protocol), port))
					}
				}
			}
		}
	}
	require.ElementsMatch(t, []string{
		"web>db tcp/1", "new web>db tcp/1", "web>dns udp/2", "new web>dns udp/2", "db>client tcp/2", "node>web tcp/1", "node>new web tcp/1",
	}, allowed, string(text))

	text, _, _ = Suggest("empty", edges)
	require.Empty(t, text)
	_, warnings, _ = Suggest("shop", []Edge{edge("web", "db", policy.TCP, 1, func(e *Edge) { e.SourceLabels = nil })})
	require.Equal(t, []string{"no labels are known for pod shop/web, so its rules apply to all pods in namespace shop"}, warnings)
}
