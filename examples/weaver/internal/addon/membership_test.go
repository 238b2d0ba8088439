package addon

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

// namespaceOnly is an API server that forbids everything but reading kube-system. The value is that namespace's UID.
type namespaceOnly struct{ atomic.Int32 }

func (n *namespaceOnly) RoundTrip(q *http.Request) (*http.Response, error) {
	if q.URL.Path != "/api/v1/namespaces/kube-system" {
		return refusing{}.RoundTrip(q)
	}

	body := fmt.Sprintf(`{"kind": "Namespace", "apiVersion": "v1", "metadata": {"uid": "%d"}}`, n.Load())
	header := http.Header{"Content-Type": {"application/json"}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(strings.NewReader(body)), Request: q}, nil
}

// askedState receives the ID of each cluster that it is asked about. It belongs to all clusters but "0".
type askedState chan string

func (s askedState) Belongs(m Membership) bool {
	s <- m.Cluster
	return m.Cluster != "0"
}

// TestFollowMembership checks that the add-on asks until the daemon belongs, and then only after a change of its Node.
func TestFollowMembership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := new(namespaceOnly)
		asked := make(askedState, 100)
		a, err := New(Config{Node: "n1", Control: "/none", API: &rest.Config{Host: "http://none", Transport: server}, State: asked})
		require.NoError(t, err)

		n := newNodes(a)
		require.NoError(t, n.list.Add(&core.Node{ObjectMeta: meta.ObjectMeta{Name: "n1", UID: "first"}}))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go n.followMembership(ctx)

		early, stop := context.WithTimeout(ctx, checkInterval+time.Second)
		defer stop()
		require.False(t, a.awaitAdmission(early))
		require.Equal(t, []string{"0", "0"}, []string{<-asked, <-asked})

		server.Store(1)
		require.True(t, a.awaitAdmission(ctx))
		require.Equal(t, "1", <-asked)

		// The cluster is restored from a backup while the add-on runs.
		server.Store(2)
		time.Sleep(time.Hour)
		require.Empty(t, asked)
		require.NoError(t, n.list.Update(&core.Node{ObjectMeta: meta.ObjectMeta{Name: "n1", UID: "second"}}))
		require.Equal(t, "2", <-asked)
	})
}
