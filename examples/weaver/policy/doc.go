// Package policy decides which connections the NetworkPolicy and ClusterNetworkPolicy objects of a
// Kubernetes cluster allow, and compiles the policies into packet filter rules for one host.
//
// [Decide] defines the semantics. It is a pure function of a [State] and a [Connection], and it
// also names the deciding rule:
//
//	c, err := state.ParseConnection("shop/web", "shop/db:5432")
//	...
//	fmt.Println(policy.Decide(state, c))
//
// A [Compiler] turns each change of the state into an update for a packet filter, at a cost
// proportional to the change. The SDK's package fastdp/allow/acl defines the updates, and
// fastdp/hostnet/lists applies them to the kernel. Package enforce runs the compiler and the filter
// on a host.
//
// This package does not depend on Kubernetes, the kernel or the clock. Package kube converts
// Kubernetes API objects to its types.
package policy
