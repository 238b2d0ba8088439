package enforce_test

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// newClusterNetwork returns a node with the addresses ownNode, and pods with the addresses 10.32.0.N
// and fd00::N. All of them serve the ports.
func newClusterNetwork(t *testing.T, ports ...string) *podNetwork {
	v := &policytest.Vectors{Ports: ports}
	for i := 1; i <= 8; i++ {
		v.Pods = append(v.Pods, policytest.Pod{Name: fmt.Sprint("pod", i), IP: netip.MustParseAddr(fmt.Sprint("10.32.0.", i)), IP6: netip.MustParseAddr(fmt.Sprint("fd00::", i))})
	}
	return newPodNetwork(t, v, ownNode[:]...)
}

// enforce applies the changes that lead to a state, with all of its pods on this node.
func (n *podNetwork) enforce(t *testing.T, compiler *policy.Compiler, s *policy.State, reset bool) {
	o := s.Objects()
	compiler.Replace(o)
	for _, p := range o.Pods {
		if len(p.Addrs) > 0 {
			compiler.Attach(policy.Endpoint{ID: p.Name, Pod: p.NamespacedName, Addrs: p.Addrs})
		}
	}
	update := compiler.Update
	if reset {
		update = compiler.Rules
	}
	require.NoError(t, n.filter.Apply(update()))
	require.NoError(t, n.filter.Check())
}

// TestConformance replays the conformance tests of sigs.k8s.io/network-policy-api with packets. The
// test data records the objects that each test sets or deletes, and the connections that it probes.
func TestConformance(t *testing.T) {
	t.Parallel()
	var suite struct {
		Base      map[string]json.RawMessage
		Scenarios []struct {
			Name  string
			Steps []struct {
				Set    map[string]json.RawMessage
				Probes []string
			}
		}
	}
	text, err := os.ReadFile("testdata/conformance.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &suite))
	n := newClusterNetwork(t, "SCTP/80", "TCP/80", "TCP/8080", "UDP/53", "UDP/5353", "TCP/34345", "TCP/34346", "UDP/34347", "UDP/34349")
	compiler, probes, every := policy.NewCompiler(), 0, labtest.Size(t, 10, 1)
	for i, scenario := range suite.Scenarios {
		if i%every != 0 {
			continue
		}
		objects := maps.Clone(suite.Base)
		for _, step := range scenario.Steps {
			maps.Copy(objects, step.Set)
			maps.DeleteFunc(objects, func(_ string, o json.RawMessage) bool { return string(o) == "null" })
			s := readObjects(t, slices.Collect(maps.Values(objects)))
			n.enforce(t, compiler, s, probes == 0)
			var pairs []policytest.Pair
			for _, probe := range step.Probes {
				words := strings.Fields(probe)
				c, err := s.ParseConnection(words[0], words[1])
				require.NoError(t, err)
				d := policy.Decide(s, c)
				require.Equal(t, words[2] == "denied", d.Verdict == policy.Deny, "%s: %s: %s", scenario.Name, probe, d)
				pairs = append(pairs, policytest.Pair{Connection: c, Allowed: words[2] == "allowed"})
			}
			n.check(t, scenario.Name, pairs)
			probes += len(pairs)
		}
	}
	t.Logf("%d probes", probes)
}

// TestRandomClusterPolicies compares the packets that arrive with Decide, while one set of random
// policies replaces another.
func TestRandomClusterPolicies(t *testing.T) {
	t.Parallel()
	n := newClusterNetwork(t, "TCP/80", "TCP/81", "UDP/80", "UDP/81", "SCTP/80")
	compiler, seeds := policy.NewCompiler(), labtest.Size[uint64](t, 3, 24)
	for seed := range seeds {
		w := newWorld(seed)
		s := w.state(t)
		n.enforce(t, compiler, s, seed%4 == 0)
		if seed%4 == 3 {
			nfttest.Reload(t, n.node.Namespace)
		}
		var pairs []policytest.Pair
		for _, a := range w.attempts(w.IntN(2)) {
			c := a.connection()
			pairs = append(pairs, policytest.Pair{Connection: c, Allowed: policy.Decide(s, c).Verdict != policy.Deny})
		}
		n.check(t, fmt.Sprint("seed ", seed), pairs)
	}
}

// TestDenyAll checks what a new Deny rule for all traffic does to an established connection, and to
// packets that are too short to have a port.
func TestDenyAll(t *testing.T) {
	t.Parallel()
	n := newClusterNetwork(t)
	from, to := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
	l, err := n.pods[to].Listen("tcp", "10.32.0.2:80")
	require.NoError(t, err)
	defer l.Close()
	s, compiler := policy.NewState(), policy.NewCompiler()
	s.SetPod(policy.Pod{NamespacedName: policytest.Name("x/a"), Addrs: []netip.Addr{from}})
	n.enforce(t, compiler, s, true)
	client, err := n.pods[from].DialContext(t.Context(), "tcp", "10.32.0.2:80")
	require.NoError(t, err)
	defer client.Close()
	server, err := l.Accept()
	require.NoError(t, err)
	defer server.Close()

	s.SetClusterPolicies([]policy.ClusterPolicy{{Name: "deny", Tier: policy.Admin, Rules: [2][]policy.ClusterRule{policy.Egress: {{Action: policy.ActionDeny}}}}})
	n.enforce(t, compiler, s, false)
	in, err := n.pods[to].ListenPacket("ip4:253", to.String())
	require.NoError(t, err)
	defer in.Close()
	out, err := n.pods[from].DialContext(t.Context(), "ip4:253", to.String())
	require.NoError(t, err)
	defer out.Close()
	_, err = out.Write([]byte("x"))
	require.NoError(t, err)

	_, err = io.WriteString(client, "y")
	require.NoError(t, err)
	require.NoError(t, server.SetDeadline(time.Now().Add(arriveTime)))
	_, err = server.Read(make([]byte, 1))
	require.NoError(t, err, "the connection survives")
	require.NoError(t, in.SetDeadline(time.Now().Add(settleTime)))
	_, _, err = in.ReadFrom(make([]byte, 100))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
}
