// Package gossiptest provides an in-memory [gossip.Bus] for testing components with replicated
// state. It simulates many peers in one process, with message loss, duplication, delay, crashes and
// partitions.
//
// A test creates a [Bus], adds a [Node] for each peer, joins its components to the nodes, and runs
// the bus. Inside a testing/synctest bubble, delays take no real time. The simulation does not
// depend on goroutine scheduling, so the same seed reproduces the same run as long as the
// components are deterministic too.
//
// All peers that can reach each other are neighbours. Broadcasts spread along a binary tree, so
// they depend on the data that OnBroadcast returns, as they do in a real mesh. Delays vary, so
// messages can be reordered.
//
// A node whose [gossip.Member] is a leaf forwards no broadcasts, and takes part in anti-entropy only in every
// tenth interval. It gets the SDK's routine updates, such as new DNS names, 15 seconds late.
//
// A Node has no targets, so a node behind a partition appears to be a cluster of one. [gossip.Map.WaitSync]
// does not wait for the other nodes; test that with package meshtest. If a test allocates its first addresses
// during a partition, give each allocator an explicit ipam.Config.Bootstrap.
//
// [TestBus] is a conformance suite for other implementations of gossip.Bus.
package gossiptest
