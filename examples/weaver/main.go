// Command weaver is the reference daemon of Overweave and its command line. It connects containers on several hosts by one
// Ethernet network, with address allocation and DNS, and without a central store.
//
//	weaver launch [flags] [PEER...]   run the daemon
//	weaver attach NETNS               give a network namespace an interface on the overlay
//	weaver status                     show the state of the daemon
//	weaver connect PEER               connect to more peers
//	weaver forget PEER                stop connecting to peers
//	weaver rmpeer PEER                take over the addresses of a host that was removed permanently
//	weaver leave                      transfer this host's addresses to other peers, before it is removed
//	weaver reset                      remove the interfaces, rules and devices of a stopped daemon
//	weaver downgrade                  prepare this host for Weave Net 2.8
//	weaver check                      find what may prevent this host from working
//	weaver trace A B                  follow a packet from one container to another
//	weaver watch                      print what happens in the network
//	weaver top                        show the traffic of this host
//	weaver ui                         show hosts, containers and links in a browser
//	weaver policy                     explain Kubernetes network policies, and show what they deny
//	weaver cluster                    be the network of a Kubernetes cluster
//	weaver demo                       run several hosts on this machine, in network namespaces
//
// If a container runtime runs it, it acts as a CNI plugin: see package cni. By the name weave, for instance through a symbolic link,
// it is the command of Weave Net: see package weave.
package main

import (
	"os"
	"runtime"

	"github.com/overweave/overweave/examples/weaver/internal/cli"
)

// version overrides the module version when it is set with -ldflags "-X main.version=...".
var version string

func main() {
	// Leave half of the CPUs to containers. The frames of one flow keep only one CPU busy, and with
	// more the runtime wakes threads that find no work: on two cores, that slows a TCP stream
	// between hosts by 8%.
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS((runtime.GOMAXPROCS(0) + 1) / 2)
	}
	os.Exit(cli.Main(version))
}
