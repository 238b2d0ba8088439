// Package steer makes a TAP device put all frames of a flow into the same queue.
//
// The kernel's own choice reorders flows in two ways. It moves a flow to the queue on which a reply
// was written, and moves it back after three idle seconds. It also hashes the fragments of a packet
// without their ports, so they take another queue than the flow's whole packets.
//
// The package replaces that choice with an eBPF program that hashes the IP addresses and the TCP or UDP
// ports. The program remembers the ports of each first fragment for the fragments that follow. It hashes
// the MAC addresses of all other frames.
//
// The package has its own small assembler, so that importers of package port need no eBPF library.
package steer
