// Command weaver is the reference daemon of Overweave and its command line. It connects containers
// on many hosts to one Ethernet network, with address allocation, DNS and encryption, and needs no
// central store.
//
//	weaver demo                run a small cluster on this machine
//	weaver launch [PEER...]    run the daemon
//	weaver attach CONTAINER    connect a container to the network
//	weaver status              show the health of this host and its peers
//
// Run "weaver --help" for all commands; docs/reference/flags.md is the reference.
//
// When a container runtime starts the program, it acts as a CNI plugin (see package cni). When it is
// called by the name weave, usually through a symbolic link, it acts as Weave Net's command (see
// package weave), or as Podman's network plugin.
package main

import (
	"os"

	"github.com/overweave/overweave/examples/weaver/internal/cli"
	"github.com/overweave/overweave/examples/weaver/internal/core"
)

// version overrides the module version when it is set with -ldflags "-X main.version=...".
var version string

func main() {
	core.ShareCPUs()
	os.Exit(cli.Main(version))
}
