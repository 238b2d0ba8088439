package addon

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

// namedNodes returns a node for each word. The suffix ":leaf" adds the label, and ":ready" an overlay address.
func namedNodes(words string) (nodes []*core.Node) {
	for i, word := range strings.Fields(words) {
		name, suffix, _ := strings.Cut(word, ":")
		n := &core.Node{ObjectMeta: meta.ObjectMeta{Name: name}}
		n.Status.Addresses = []core.NodeAddress{{Type: core.NodeInternalIP, Address: fmt.Sprint("192.0.2.", i+1)}}

		switch suffix {
		case "leaf":
			n.Labels = map[string]string{leafLabel: ""}
		case "ready":
			n.Annotations = map[string]string{kube.OverlayAddressAnnotation: "10.32.0.1"}
		}
		nodes = append(nodes, n)
	}
	return nodes
}

func TestMayFound(t *testing.T) {
	for name, tt := range map[string]struct {
		nodes, registered, ringless string
		refusal                     string
	}{
		"new cluster":            {nodes: "self b c"},
		"founder exists":         {nodes: "self b c", registered: "b", refusal: "node b"},
		"founder deleted":        {nodes: "self c", registered: "b"},
		"interrupted founder":    {nodes: "self b", registered: "self"},
		"wiped founder":          {nodes: "self b", registered: "self b", refusal: "node b"},
		"all wiped":              {nodes: "self b:ready c", registered: "self b c", ringless: "b c"},
		"one node is silent":     {nodes: "self b c", registered: "self b c", ringless: "b", refusal: "node c"},
		"ConfigMap deleted":      {nodes: "self b:ready", refusal: "node b"},
		"leaf holds the ring":    {nodes: "self b:leaf", registered: "b", refusal: "node b"},
		"leaf":                   {nodes: "self:leaf b", refusal: "a leaf does not found"},
		"host name is not known": {nodes: "b", refusal: "HOSTNAME"},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := readRegister(&core.ConfigMap{Data: map[string]string{ringlessKey: tt.ringless}})
			require.NoError(t, err)
			for node := range strings.FieldsSeq(tt.registered) {
				r.members = append(r.members, member{"peer of " + node, node})
			}

			err = mayFound(&r, "self", namedNodes(tt.nodes))
			if tt.refusal == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tt.refusal)
			}
		})
	}
}

// TestOneClaimWins lets all nodes of a cluster claim the founding at once, twice. Each node's watch lags,
// and shows only that node itself.
func TestOneClaimWins(t *testing.T) {
	const all = 20
	list := core.NodeList{TypeMeta: meta.TypeMeta{Kind: "NodeList", APIVersion: "v1"}}
	for i := range all {
		list.Items = append(list.Items, *namedNodes(fmt.Sprint("node", i))[0])
	}

	server := newConfigMap("")
	routes := http.NewServeMux()
	routes.Handle("/", server)
	routes.HandleFunc("/api/v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(&list)
	})
	api := httptest.NewServer(routes)
	defer api.Close()

	claimTogether := func() (winners int32) {
		var won atomic.Int32
		var claims sync.WaitGroup
		for _, node := range list.Items {
			a, err := New(Config{Node: node.Name, Control: "/none", API: &rest.Config{Host: api.URL}})
			require.NoError(t, err)
			a.health.nodes = cache.NewStore(cache.MetaNamespaceKeyFunc)
			require.NoError(t, a.health.nodes.Add(&node))

			claims.Go(func() {
				var refusal error
				err := a.register(t.Context(), func(r *register) { refusal = a.claim(t.Context(), r, member{node.Name, node.Name}) })
				if err != nil {
					t.Error(err)
				} else if refusal == nil {
					won.Add(1)
				}
			})
		}
		claims.Wait()
		return won.Load()
	}

	require.EqualValues(t, 1, claimTogether())
	require.Equal(t, "2", server.object.ResourceVersion, "the waiting nodes write nothing")

	// Now the whole cluster has been wiped. Only the last node to say so may found it again.
	r, err := readRegister(&server.object)
	require.NoError(t, err)
	for _, node := range list.Items {
		r.enter(member{node.Name, node.Name})
	}
	r.write(&server.object)

	require.EqualValues(t, 1, claimTogether())
	require.Len(t, strings.Fields(server.object.Data[ringlessKey]), all-1)
}

// TestRefusedClaim checks that a node that may not found the ring leaves no claim for other nodes to wait for.
func TestRefusedClaim(t *testing.T) {
	refusal := errors.New("the password is guessable")
	a, err := New(Config{Node: "self", Control: "/none", API: &rest.Config{}, MayFound: func() error { return refusal }})
	require.NoError(t, err)
	a.health.nodes = cache.NewStore(cache.MetaNamespaceKeyFunc)
	require.NoError(t, a.health.nodes.Add(namedNodes("self")[0]))

	var r register
	require.ErrorIs(t, a.claim(t.Context(), &r, member{"peer", "self"}), refusal)
	require.Empty(t, r.members)
}

// TestOutdatedReports checks that a report does not outlast a return to Weave Net, which cannot withdraw it.
func TestOutdatedReports(t *testing.T) {
	r := register{
		members:  []member{{"1", "reached"}, {"2", "silent"}, {"3", "deleted"}},
		ringless: map[string]bool{"reached": true, "silent": true, "deleted": true},
	}

	r.dropOutdatedReports(map[string]bool{"reached": true, "silent": true}, map[string]bool{"1": true})
	require.Equal(t, map[string]bool{"silent": true}, r.ringless)
}
