// Package simhost gives the hosts of package nodetest an underlay with kernel tunnels, so that workloads exchange frames
// through real nodes. It must run under testing/synctest. Package simulation is its user.
//
// A simulated machine has three layers with different lifetimes:
//
//   - The [Host] has an address and a disk, which last for the whole test.
//   - Its kernel lasts from a boot until the power goes off. It holds the sockets that a handover keeps.
//     The devices, flows and ESP state are in the host's fake machine; see package fakehost.
//   - A process is one run of the daemon. All its input and output passes through handles that
//     stop working when the process is killed, and that wait while it is stalled.
//
// The bridge has no firewall, so it neither isolates networks nor applies access lists.
package simhost
