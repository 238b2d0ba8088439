// Package nodeext has the parts of a node that the driver of a container runtime needs, if that runtime
// allocates addresses, creates interfaces and names containers in separate steps, as Docker does. It also
// serves Weave Net's HTTP API and the import of Weave Net's files. A program that attaches each workload with
// one call of node.Node.Attach does not need this package.
//
// Set [Options] in node.Config.Ext. Its Built function receives the further methods of the node:
//
//	var ext nodeext.Node
//	config.Ext.Built = func(n nodeext.Node) { ext = n }
//	n, err := node.Join(ctx, config)
//	mac, err := ext.Endpoints.Create(ctx, endpoint)
//
// This package follows the needs of the weaver daemon, and may change in any release.
package nodeext
