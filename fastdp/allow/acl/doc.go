// Package acl holds the compiled form of a host's connection rules.
//
// To restrict the connections of a workload, you normally write lists with package allow, and a node
// compiles and enforces them. Use this package if your rules have another form, such as Kubernetes
// network policies, and you compile them yourself. Your compiler then emits an [Update] for each
// change, and package fastdp/hostnet/lists applies the updates to the kernel.
//
// The package is portable and does no I/O. It may change in any release.
package acl
