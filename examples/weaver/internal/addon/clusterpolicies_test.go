package addon

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/client-go/rest"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/internal/base/backoff"
)

// serveClusterPolicies authorizes before it routes, as the API server does. Its watches expire after
// a few seconds. The caller holds mu.
func (s *server) serveClusterPolicies(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch {
	case s.forbidden && strings.HasSuffix(r.URL.Path, policyResource):
		w.WriteHeader(http.StatusForbidden)
	case s.crd != "" && strings.HasSuffix(r.URL.Path, policyGroup): // AdminNetworkPolicy has the version v1alpha1
		_, _ = fmt.Fprintf(w, `{"versions":[{"version":"v1alpha1"},{"version":%q}]}`, s.crd)
	case s.crd != "" && strings.HasSuffix(r.URL.Path, "/"+s.crd):
		_, _ = fmt.Fprintf(w, `{"resources":[{"name":%q}]}`, policyResource)
	case s.crd == "" || !strings.Contains(r.URL.Path, "/"+s.crd+"/"):
		w.WriteHeader(http.StatusNotFound)
	case r.URL.Query().Get("sendInitialEvents") != "":
		w.WriteHeader(http.StatusBadRequest)
	case r.URL.Query().Get("watch") != "":
		s.mu.Unlock()
		_ = backoff.Sleep(r.Context(), 3*time.Second)
		s.mu.Lock()
		_, _ = fmt.Fprintln(w, `{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","code":410,"reason":"Expired"}}`)
	default:
		_, _ = fmt.Fprintf(w, `{"kind":"ClusterNetworkPolicyList","apiVersion":"%s/%s","metadata":{"resourceVersion":"1"},"items":[%s]}`,
			policyGroup, s.crd, strings.Join(s.clusterPolicies, ","))
	}
}

func (s *server) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

// TestPolicyCRD installs and removes the CRD and the permission while the add-on runs,
// and restarts the add-on without the permission.
func TestPolicyCRD(t *testing.T) {
	const deny = `{"metadata":{"name":"deny"},"spec":{"tier":"Admin","priority":1,"subject":{"namespaces":{}},
		"egress":[{"action":"Deny","to":[{"networks":["0.0.0.0/0"]}]},{"action":"Accept","to":[{"domainNames":["example.com"]}]}]}}`
	// The default handlers sleep until shortly after their last call, which was on the real clock.
	handlers := runtime.ErrorHandlers
	runtime.ErrorHandlers = nil
	defer func() { runtime.ErrorHandlers = handlers }()
	file := filepath.Join(t.TempDir(), "policies.json")
	synctest.Test(t, func(t *testing.T) {
		s := &server{forbidden: true, changed: make(chan struct{})}
		var e *enforce.Enforcer
		start := func() (stop func()) {
			a, err := New(Config{Node: "n1", Control: "/none", API: &rest.Config{Host: "http://none", Transport: s}})
			require.NoError(t, err)
			e, err = enforce.New(enforce.Config{Filter: filter{}, File: file})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			go func() { _ = e.Run(ctx) }()
			go func() { _ = a.Policies(ctx, e) }()
			return func() { cancel(); time.Sleep(time.Minute) }
		}
		after := func(change func(), egress policy.Verdict, fault string) {
			t.Helper()
			s.mu.Lock()
			change()
			s.mu.Unlock()
			time.Sleep(2 * crdInterval)
			c := policy.Connection{Source: netip.MustParseAddr("10.32.0.5"), Destination: netip.MustParseAddr("192.0.2.1"), Protocol: policy.TCP, Port: 80}
			require.Equal(t, egress, e.Decide(c).Verdict)
			require.True(t, e.Status().Synced)
			if fault == "" {
				require.Empty(t, e.Status().Faults)
			} else {
				require.Contains(t, strings.Join(e.Status().Faults, ""), fault)
			}
		}
		stop := start()
		after(func() {}, policy.NoOpinion, "") // an old manifest is no fault without the CRD
		after(func() { s.crd, s.clusterPolicies = "v1alpha2", []string{deny} }, policy.NoOpinion, "apply the current manifest")
		after(func() { s.forbidden = false }, policy.Deny, "")
		require.Equal(t, []string{"policy Admin/deny: egress[1] accepts nothing: to[0]: domainNames is not supported"}, e.Status().Problems)
		after(func() { s.crd = "v1beta1" }, policy.Deny, "")
		after(func() { s.crd = "v2" }, policy.Deny, "as v2, but this release reads only v1beta1 and v1alpha2")
		stop()
		stop = start()
		after(func() {}, policy.Deny, "as v2")
		after(func() { s.crd = "v1beta1" }, policy.Deny, "")
		after(func() { s.forbidden = true }, policy.Deny, "no permission")
		stop()

		s.policies = []string{`{"metadata":{"name":"new","namespace":"shop"},"spec":{"podSelector":{}}}`}
		stop = start()
		after(func() {}, policy.Deny, "no permission")
		e.View(func(s *policy.State) {
			require.Len(t, s.Policies(), 1, "the policies of namespaces are still followed")
		})
		after(func() { s.forbidden, s.crd = false, "" }, policy.NoOpinion, "")
		require.Empty(t, e.Status().Problems)
		stop()
	})
}
