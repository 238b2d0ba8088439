package addon

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	failures "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	policyGroup, policyResource = "policy.networking.k8s.io", "clusternetworkpolicies"
	// crdInterval is how often a node asks for the CRD while it is missing or unreadable. Watching
	// for the CRD would need a permission that earlier manifests do not grant.
	crdInterval = 10 * time.Second
)

// policyVersions are the API versions of ClusterNetworkPolicy that package kube reads, newest first.
var policyVersions = []string{"v1beta1", "v1alpha2"}

// clusterPolicies follows the ClusterNetworkPolicy objects. Unlike the other kinds, this kind may
// appear and disappear with its CRD, and the add-on may lack the permission to read it.
type clusterPolicies struct {
	*Addon
	enforcer *enforce.Enforcer
	changed  func()

	converted atomic.Pointer[map[any]clusterPolicy] // by API object; nil until the policies are known
	refused   atomic.Bool                           // the API server does not list the policies for us: see fail
}

type clusterPolicy struct {
	policy.ClusterPolicy
	problems []string
}

// follow runs until ctx is canceled.
func (c *clusterPolicies) follow(ctx context.Context) {
	for ctx.Err() == nil {
		pause := crdInterval
		resource, err := c.findResource(ctx)
		switch {
		case err != nil:
		case resource == nil:
			c.replace(nil)
		default:
			list := func(ctx context.Context, o meta.ListOptions) (runtime.Object, error) { return resource.List(ctx, o) }
			lw := &cache.ListWatch{ListWithContextFunc: redial(list), WatchFuncWithContext: redial[watch.Interface](resource.Watch)}
			store := cache.NewUndeltaStore(c.replace, cache.MetaNamespaceKeyFunc)
			// The reflector returns when its watch cannot be resumed, as after the CRD's removal.
			if err = cache.NewReflector(lw, &unstructured.Unstructured{}, store, 0).ListAndWatchWithContext(ctx); err == nil || failures.IsNotFound(err) {
				err, pause = nil, firstRetry
			}
		}
		if err != nil && ctx.Err() == nil {
			c.fail(err)
		}
		_ = backoff.Sleep(ctx, pause)
	}
}

// findResource returns the newest version of the resource that the API server has, or nil if the
// CRD is not installed.
func (c *clusterPolicies) findResource(ctx context.Context) (dynamic.ResourceInterface, error) {
	for _, version := range policyVersions {
		resource := c.api.custom.Resource(schema.GroupVersionResource{Group: policyGroup, Version: version, Resource: policyResource})
		_, err := redial(resource.List)(ctx, meta.ListOptions{Limit: 1})
		if failures.IsForbidden(err) && c.undiscovered(ctx, version) {
			continue
		}
		if !failures.IsNotFound(err) {
			return resource, err
		}
	}
	return nil, c.checkOtherVersions(ctx)
}

var errUnknownVersion = errors.New("this release reads only " + strings.Join(policyVersions, " and "))

// checkOtherVersions returns an error if the API server has the resource in a version that we cannot
// read. Such a cluster must not be mistaken for a cluster without policies.
func (c *clusterPolicies) checkOtherVersions(ctx context.Context) error {
	var group meta.APIGroup
	if err := c.discover(ctx, &group, policyGroup); err != nil {
		return err
	}
	for _, v := range group.Versions {
		if slices.Contains(policyVersions, v.Version) {
			continue
		}
		var list meta.APIResourceList
		if err := c.discover(ctx, &list, policyGroup, v.Version); err != nil {
			return err
		}
		if slices.ContainsFunc(list.APIResources, func(r meta.APIResource) bool { return r.Name == policyResource }) {
			return fmt.Errorf("the API server serves %s.%s as %s, but %w", policyResource, policyGroup, v.Version, errUnknownVersion)
		}
	}
	return nil
}

// discover reads a discovery document below /apis. It leaves the result empty if there is no document.
func (c *clusterPolicies) discover(ctx context.Context, result any, segments ...string) error {
	text, err := c.api.core.Get().AbsPath(append([]string{"/apis"}, segments...)...).SetHeader("Accept", "application/json").DoRaw(ctx)
	switch {
	case failures.IsNotFound(err):
		return nil
	case err != nil:
		return err
	}
	return json.Unmarshal(text, result)
}

// undiscovered reports whether API discovery, which needs no permission, lacks a version. The API
// server authorizes a request before it routes it, so Forbidden does not imply that the CRD exists.
func (c *clusterPolicies) undiscovered(ctx context.Context, version string) bool {
	return failures.IsNotFound(c.api.core.Get().AbsPath("/apis", policyGroup, version).Do(ctx).Error())
}

// fail reports that the policies cannot be read. If the permission is missing or the version is
// unknown, the policies of namespaces do not wait, or an upgrade would freeze them all.
func (c *clusterPolicies) fail(err error) {
	switch {
	case failures.IsForbidden(err):
		c.enforcer.SetSourceError(fmt.Errorf("no permission to list %s.%s (other kinds are not affected); apply the current manifest or chart", policyResource, policyGroup))
	case errors.Is(err, errUnknownVersion):
		c.enforcer.SetSourceError(fmt.Errorf("%w (other kinds are not affected); upgrade weaver, or serve one of these versions in the CRD", err))
	default:
		c.enforcer.SetSourceError(fmt.Errorf("list %s: %w", policyResource, err))
		return
	}
	c.refused.Store(true)
}

// settled reports whether the API server has listed the policies or refused to.
func (c *clusterPolicies) settled() bool { return c.converted.Load() != nil || c.refused.Load() }

// list returns the policies, and adds their problems to a map. Until the API server has listed the
// policies, it returns the policies that the enforcer has saved in its previous run.
func (c *clusterPolicies) list(problems kube.Problems) (list []policy.ClusterPolicy) {
	converted := c.converted.Load()
	if converted == nil {
		c.enforcer.View(func(s *policy.State) { list = s.ClusterPolicies() })
		return list
	}
	for _, p := range *converted {
		list, problems[p.ID()] = append(list, p.ClusterPolicy), p.problems
	}
	return list
}

// apply passes all policies to the enforcer.
func (c *clusterPolicies) apply() {
	problems := kube.Problems{}
	c.enforcer.SetClusterPolicies(c.list(problems), problems)
}

// replace receives all objects after each change, and converts those that are new.
func (c *clusterPolicies) replace(objects []any) {
	before, next := *cmp.Or(c.converted.Load(), new(map[any]clusterPolicy)), map[any]clusterPolicy{}
	for _, o := range objects {
		p, known := before[o]
		if !known {
			text, _ := o.(*unstructured.Unstructured).MarshalJSON() // it was decoded from JSON
			var err error
			if p.ClusterPolicy, p.problems, err = kube.ClusterPolicy(text); err != nil {
				c.fail(err)
				return
			}
		}
		next[o] = p
	}
	c.enforcer.SetSourceError(nil)
	if before == nil || len(before)+len(next) > 0 { // polling for the CRD must not make the enforcer save its objects
		c.converted.Store(&next)
		c.changed()
	}
}
