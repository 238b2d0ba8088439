package addon

import (
	"context"
	"sync"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

// kind is one of the kinds of objects that network policies depend on.
type kind struct {
	api      rest.Interface
	resource string
	object   runtime.Object
	strip    func(any) (any, error) // leaves out what takes memory
	set      func(*enforce.Enforcer, any)
	delete   func(*enforce.Enforcer, policy.NamespacedName)

	list cache.Store
}

func (a *Addon) kinds() []*kind {
	return []*kind{
		{
			api: a.api.core, resource: "namespaces", object: &core.Namespace{},
			set: func(e *enforce.Enforcer, o any) {
				n := o.(*core.Namespace)
				e.SetNamespace(n.Name, n.Labels)
			},
			delete: func(e *enforce.Enforcer, n policy.NamespacedName) { e.DeleteNamespace(n.Name) },
		}, {
			api: a.api.core, resource: "pods", object: &core.Pod{}, strip: stripPod,
			set:    func(e *enforce.Enforcer, o any) { e.SetPod(kube.Pod(o.(*core.Pod))) },
			delete: (*enforce.Enforcer).DeletePod,
		}, {
			api: a.api.core, resource: "nodes", object: &core.Node{}, strip: a.stripNode,
			set:    func(e *enforce.Enforcer, o any) { e.SetNode(kube.Node(o.(*core.Node))) },
			delete: func(e *enforce.Enforcer, n policy.NamespacedName) { e.DeleteNode(n.Name) },
		}, {
			api: a.api.networking, resource: "networkpolicies", object: &networking.NetworkPolicy{},
			set: func(e *enforce.Enforcer, o any) {
				p, problems := kube.Policy(o.(*networking.NetworkPolicy))
				e.SetPolicy(p, problems...)
			},
			delete: (*enforce.Enforcer).DeletePolicy,
		},
	}
}

// stripPod keeps what [kube.Pod] reads.
func stripPod(o any) (any, error) {
	pod, ok := o.(*core.Pod)
	if !ok {
		return o, nil
	}
	small := &core.Pod{ObjectMeta: meta.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, Labels: pod.Labels, ResourceVersion: pod.ResourceVersion}}
	if uid, static := pod.Annotations[core.MirrorPodAnnotationKey]; static {
		small.Annotations = map[string]string{core.MirrorPodAnnotationKey: uid}
	}
	small.OwnerReferences, small.DeletionTimestamp = pod.OwnerReferences, pod.DeletionTimestamp
	small.Spec.HostNetwork = pod.Spec.HostNetwork
	small.Status.Phase, small.Status.PodIP, small.Status.PodIPs = pod.Status.Phase, pod.Status.PodIP, pod.Status.PodIPs
	small.Status.StartTime, small.Status.HostIP, small.Status.HostIPs = pod.Status.StartTime, pod.Status.HostIP, pod.Status.HostIPs
	for _, c := range pod.Status.Conditions {
		if c.Type == core.PodReadyToStartContainers {
			small.Status.Conditions = append(small.Status.Conditions, c)
		}
	}
	for _, c := range pod.Spec.Containers {
		small.Spec.Containers = append(small.Spec.Containers, core.Container{Ports: c.Ports})
	}
	for _, c := range pod.Spec.InitContainers {
		small.Spec.InitContainers = append(small.Spec.InitContainers, core.Container{Ports: c.Ports})
	}
	return small, nil
}

// Policies passes the cluster's objects to e until ctx is canceled. Use it as the daemon's
// Config.Cluster. While the API server is unavailable, the last known objects stay in effect.
func (a *Addon) Policies(ctx context.Context, e *enforce.Enforcer) error {
	a.health.update(func(h *healthState) { h.enforcer = e })
	if !a.awaitAdmission(ctx) { // pods of another cluster keep that cluster's policies
		return nil
	}

	var mu sync.Mutex // held while the lists are passed on, so that no later event is lost or overtaken
	live := false
	event := func(f func()) {
		mu.Lock()
		defer mu.Unlock()
		if live {
			f()
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	cluster := &clusterPolicies{Addon: a, enforcer: e}
	cluster.changed = func() { event(cluster.apply) }
	running.Go(func() { cluster.follow(ctx) })
	synced := []cache.InformerSynced{cluster.settled}
	kinds := a.kinds()
	for _, k := range kinds {
		set := func(o any) { event(func() { k.set(e, o) }) }
		list, informer := cache.NewInformerWithOptions(cache.InformerOptions{
			ListerWatcher: listWatch(k.api, k.resource), ObjectType: k.object, Transform: k.strip,
			Handler: cache.ResourceEventHandlerFuncs{
				AddFunc: set, UpdateFunc: func(_, o any) { set(o) },
				DeleteFunc: func(o any) {
					if name, err := cache.DeletionHandlingObjectToName(o); err == nil {
						event(func() { k.delete(e, policy.NamespacedName(name)) })
					}
				},
			},
		})
		k.list, synced = list, append(synced, informer.HasSynced)
		running.Go(func() { informer.RunWithContext(ctx) })
	}
	if !cache.WaitForCacheSync(ctx.Done(), synced...) {
		return nil
	}
	mu.Lock()
	o, problems := objects(kinds)
	o.ClusterPolicies = cluster.list(problems)
	e.Sync(o, problems)
	live = true
	mu.Unlock()
	a.Log.Info("network policies synced")
	return nil
}

// objects returns the listed objects, with the problems of policies.
func objects(kinds []*kind) (policy.Objects, kube.Problems) {
	s, problems := policy.NewState(), kube.Problems{}
	for _, k := range kinds {
		for _, o := range k.list.List() {
			kube.Add(s, problems, o)
		}
	}
	return s.Objects(), problems
}
