package enforce_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// This file has a generator of Kubernetes objects, and a reference that evaluates them by following
// the documentation of ClusterNetworkPolicy word for word. It shares no code with the evaluator.

type object = map[string]any

// end is a pod, a node, or an address outside the cluster.
type end struct {
	kind, namespace string
	labels          object
	addrs           [2]netip.Addr // IPv4 and IPv6
	webProtocol     string        // of the port with the name "web"
	webPort         int
}

type world struct {
	*rand.Rand
	namespaces map[string]object // labels
	ends       []end
	cluster    []object // specs
	policies   map[string]object
}

const worldPods = 6

var (
	ownNode        = [2]netip.Addr{netip.MustParseAddr("10.32.255.254"), netip.MustParseAddr("fd00::ffff")}
	worldProtocols = map[string]policy.Protocol{"TCP": policy.TCP, "UDP": policy.UDP, "SCTP": policy.SCTP}
)

func oneOf[T any](w *world, list ...T) T { return list[w.IntN(len(list))] }

func some(w *world, most int, f func() object) (list []object) {
	for range 1 + w.IntN(most) {
		list = append(list, f())
	}
	return list
}

func newWorld(seed uint64) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 1)), namespaces: map[string]object{}, policies: map[string]object{}}
	labels := func() object { return object{"l": oneOf(w, "a", "b", "c")} }
	for _, name := range []string{"x", "y", "z"} {
		w.namespaces[name] = labels()
		if w.IntN(3) == 0 {
			rule := object{"ports": []object{{"port": 80}}}
			w.policies[name] = object{"podSelector": w.selector(), "policyTypes": []string{oneOf(w, "Ingress", "Egress")}, "ingress": []object{rule}, "egress": []object{rule}}
		}
	}
	for i := range worldPods + 2 {
		e := end{kind: "Pod", namespace: oneOf(w, "x", "y", "z"), labels: labels(), webProtocol: oneOf(w, "TCP", "UDP"), webPort: 80 + w.IntN(2)}
		e.addrs = [2]netip.Addr{netip.MustParseAddr(fmt.Sprint("10.32.0.", i+1)), netip.MustParseAddr(fmt.Sprint("fd00::", i+1))}
		if i >= worldPods {
			e.kind = []string{"Node", "outside"}[i-worldPods]
		}
		w.ends = append(w.ends, e)
	}
	w.ends = append(w.ends, end{kind: "Node", labels: labels(), addrs: ownNode})
	for _, priority := range w.Perm(1 + w.IntN(8)) {
		w.cluster = append(w.cluster, object{
			"tier": oneOf(w, "Admin", "Baseline"), "priority": priority, "subject": w.pods(),
			"ingress": some(w, 3, func() object { return w.rule("from") }), "egress": some(w, 3, func() object { return w.rule("to") }),
		})
	}
	return w
}

func (w *world) selector() object {
	value := oneOf(w, "a", "b", "c")
	return oneOf(w, object{}, object{"matchLabels": object{"l": value}},
		object{"matchExpressions": []object{{"key": "l", "operator": "NotIn", "values": []string{value}}}})
}

func (w *world) pods() object {
	return oneOf(w, object{"namespaces": w.selector()}, object{"pods": object{"namespaceSelector": w.selector(), "podSelector": w.selector()}})
}

func (w *world) rule(peers string) object {
	r := object{"action": oneOf(w, "Accept", "Deny", "Pass")}
	named := w.IntN(4) == 0
	r[peers] = some(w, 2, func() object {
		switch {
		case w.IntN(50) == 0:
			return object{}
		case peers == "from" || named:
			return w.pods()
		}
		networks := []string{oneOf(w, "0.0.0.0/0", "10.32.0.4/30", "10.32.0.8/32"), oneOf(w, "::/0", "fd00::/126", "fd00::8/125")}
		return oneOf(w, w.pods(), object{"nodes": w.selector()}, object{"networks": networks})
	})
	if named {
		r["protocols"] = []object{{"destinationNamedPort": "web"}}
	} else if w.IntN(3) > 0 {
		r["protocols"] = some(w, 2, func() object {
			port := oneOf(w, object{"number": 80 + w.IntN(2)}, object{"range": object{"start": 79 + w.IntN(2), "end": 81}}, object{"range": object{"start": 1, "end": 80}})
			return object{oneOf(w, "tcp", "udp", "sctp"): object{"destinationPort": port}}
		})
	}
	return r
}

// state writes the world as a file, and reads it.
func (w *world) state(t *testing.T) *policy.State {
	var items []object
	for name, labels := range w.namespaces {
		items = append(items, object{"kind": "Namespace", "metadata": object{"name": name, "labels": labels}})
	}
	for namespace, spec := range w.policies {
		items = append(items, object{"kind": "NetworkPolicy", "metadata": object{"name": "p", "namespace": namespace}, "spec": spec})
	}
	for i, spec := range w.cluster {
		items = append(items, object{"kind": "ClusterNetworkPolicy", "metadata": object{"name": fmt.Sprint("c", i)}, "spec": spec})
	}
	for i, e := range w.ends {
		o := object{"kind": e.kind, "metadata": object{"name": fmt.Sprint("e", i), "labels": e.labels}}
		switch e.kind {
		case "Pod":
			o["metadata"].(object)["namespace"] = e.namespace
			o["spec"] = object{"containers": []object{{"ports": []object{{"name": "web", "protocol": e.webProtocol, "containerPort": e.webPort}}}}}
			o["status"] = object{"hostIP": ownNode[0], "podIPs": []object{{"ip": e.addrs[0]}, {"ip": e.addrs[1]}}}
		case "Node":
			o["status"] = object{"addresses": []object{{"address": e.addrs[0]}, {"address": e.addrs[1]}}}
		default:
			continue
		}
		items = append(items, o)
	}
	return readObjects(t, items)
}

func readObjects(t *testing.T, items any) *policy.State {
	text, err := json.Marshal(object{"kind": "List", "items": items})
	require.NoError(t, err)
	s, _, err := kube.Read(bytes.NewReader(text))
	require.NoError(t, err)
	return s
}

// attempt is a connection between two ends.
type attempt struct {
	from, to end
	family   int
	protocol string
	port     int
}

func (a attempt) connection() policy.Connection {
	return policy.Connection{Source: a.from.addrs[a.family], Destination: a.to.addrs[a.family], Protocol: worldProtocols[a.protocol], Port: uint16(a.port)}
}

// attempts returns all connections of a family.
func (w *world) attempts(family int) (list []attempt) {
	for _, from := range w.ends {
		for _, to := range w.ends {
			for protocol := range worldProtocols {
				if from.addrs != to.addrs {
					list = append(list, attempt{from, to, family, protocol, 80}, attempt{from, to, family, protocol, 81})
				}
			}
		}
	}
	return list
}

func (w *world) allows(a attempt) bool {
	return a.from.addrs == ownNode || w.allowsAt(a.from, "egress", a.to, a) && w.allowsAt(a.to, "ingress", a.from, a)
}

func (w *world) allowsAt(subject end, direction string, peer end, a attempt) bool {
	if subject.kind != "Pod" {
		return true
	}
	if action := w.action("Admin", subject, direction, peer, a); action != "Pass" {
		return action == "Accept"
	}
	if p := w.policies[subject.namespace]; p != nil && selects(p["podSelector"], subject.labels) &&
		p["policyTypes"].([]string)[0] == map[string]string{"ingress": "Ingress", "egress": "Egress"}[direction] {
		return peer.addrs == ownNode || a.protocol == "TCP" && a.port == 80
	}
	return w.action("Baseline", subject, direction, peer, a) != "Deny"
}

func (w *world) action(tier string, subject end, direction string, peer end, a attempt) string {
	byPriority := func(a, b object) int { return cmp.Compare(a["priority"].(int), b["priority"].(int)) }
	for _, p := range slices.SortedFunc(slices.Values(w.cluster), byPriority) {
		if p["tier"] != tier || !w.isPeer(p["subject"].(object), subject, a.family) {
			continue
		}
		for _, r := range p[direction].([]object) {
			peers := cmp.Or(r["from"], r["to"]).([]object)
			if slices.ContainsFunc(peers, func(o object) bool { return len(o) == 0 }) {
				if r["action"] == "Accept" {
					continue
				}
				return "Deny"
			}
			protocols, _ := r["protocols"].([]object)
			if slices.ContainsFunc(peers, func(o object) bool { return w.isPeer(o, peer, a.family) }) &&
				(protocols == nil || slices.ContainsFunc(protocols, a.uses)) {
				return r["action"].(string)
			}
		}
	}
	return "Pass"
}

func (w *world) isPeer(o object, e end, family int) bool {
	if networks, ok := o["networks"].([]string); ok {
		return netip.MustParsePrefix(networks[family]).Contains(e.addrs[family])
	}
	if o["nodes"] != nil {
		return e.kind == "Node" && selects(o["nodes"], e.labels)
	}
	if pods, ok := o["pods"].(object); ok {
		return e.kind == "Pod" && selects(pods["namespaceSelector"], w.namespaces[e.namespace]) && selects(pods["podSelector"], e.labels)
	}
	return e.kind == "Pod" && selects(o["namespaces"], w.namespaces[e.namespace])
}

func selects(selector any, labels object) bool {
	if equal, ok := selector.(object)["matchLabels"].(object); ok {
		return equal["l"] == labels["l"]
	}
	if notIn, ok := selector.(object)["matchExpressions"].([]object); ok {
		return notIn[0]["values"].([]string)[0] != labels["l"]
	}
	return true
}

func (a attempt) uses(protocol object) bool {
	if protocol["destinationNamedPort"] != nil {
		return a.to.kind == "Pod" && a.to.webProtocol == a.protocol && a.to.webPort == a.port
	}
	match, ok := protocol[map[string]string{"TCP": "tcp", "UDP": "udp", "SCTP": "sctp"}[a.protocol]].(object)
	if !ok {
		return false
	}
	port := match["destinationPort"].(object)
	if r, ok := port["range"].(object); ok {
		return r["start"].(int) <= a.port && a.port <= r["end"].(int)
	}
	return port["number"] == a.port
}

// TestDecideFollowsReference reads random policies from JSON, and compares Decide with the reference.
func TestDecideFollowsReference(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	decided := map[string]int{}
	for seed := range uint64(400) {
		w := newWorld(seed)
		s := w.state(t)
		for _, a := range w.attempts(int(seed % 2)) {
			d := policy.Decide(s, a.connection())
			if w.allows(a) != (d.Verdict != policy.Deny) {
				t.Fatalf("seed %d: %s: %s", seed, a.connection(), d)
			}
			decided[string(d.Ends[policy.Egress].Tier)+d.Ends[policy.Egress].Verdict.String()]++
		}
	}
	require.Len(t, decided, 7, "each tier allows and denies, and some connections match nothing: %v", decided)
}
