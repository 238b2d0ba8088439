// Package gate decides whether a workload's packet may pass its bridge port. A [Port] is the record of one
// port's whole protection, and a [Keeper] derives all kernel state from those records. Access rules and network
// policies are each a [Source] of lists for the same Keeper.
//
// A packet from one workload to another meets the checks in this order:
//
//	tc at the sender's port     the stateless checks, and then the seal         filters_linux.go
//	bridge prerouting           unseals, and repeats the stateless checks       passage_linux.go, guards_linux.go
//	inet prerouting             judges broadcast and multicast frames           flooded_linux.go
//	inet prerouting             labels the packet, to prove that lists exist    labels_linux.go
//	bridge prerouting           requires that label                             passage_linux.go
//	inet forward                judges the connection                           access_linux.go, policies_linux.go
//	inet forward                labels the packet for the receiver              labels_linux.go
//	bridge forward              requires that label                             passage_linux.go
//	bridge postrouting          checks the network, and releases the frame      tables_linux.go, passage_linux.go
//	tc at the receiver's port   the stateless checks, and requires the release  filters_linux.go
//
// A frame for the host's own IP stack meets the [PeerGuard] and the backstop for [Port.Exposed] last.
//
// Package checks describes the stateless checks. Each step for the lists needs a proof from another layer, so the loss
// of a table cuts a restricted workload off instead of opening it. docs/design/gate.md explains the design.
package gate
