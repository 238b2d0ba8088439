// Command bench measures whole packages where a Go benchmark is too small a frame: many peers in one process, two hosts in
// namespaces, one implementation against another in the same run.
//
//	go run ./internal/bench NAME [flags] [--json]
//
// Each measurement prints a table for people or, with --json, one object. `list` names them.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// childWord is the first argument of this program when it runs as a part of a measurement. Daemons and loads are processes
// of their own, so that they share nothing but the machine.
const childWord = "child"

// measurement is one sub-command.
type measurement struct {
	name, about string
	run         func(ctx context.Context, args []string, out io.Writer) error
}

func measurements() []measurement {
	return []measurement{
		{"breadth", "every command, CNI call and main SDK call at a usual size and at ten times that size, sorted by growth", runBreadth},
		{"dense", "one real daemon with 50 and 500 workloads, next to the CNI plugins: attach, idle, DNS, backend changes and restart", runDense},
		{"dns", "the daemon's DNS server next to dnsmasq: queries per CPU-second for local and outside names", runDNS},
		{"failover", "how long traffic stops when a path, a relay or a daemon fails", runFailover},
		{"fastdp", "two containers on two hosts in the kernel: fastdp next to VXLAN, in the clear and in ESP; many MACs", runFastDP},
		{"flows", "real daemons with and without flow records: throughput and new connections", runFlows},
		{"instructions", "instructions per byte, packet and round trip on Debian's kernel in qemu: Open vSwitch and ESP next to hand-made tunnels", runInstructions},
		{"kernel", "two containers on two hosts without Open vSwitch: bridge and eBPF next to the host network and VXLAN", runKernel},
		{"memberlist", "package mesh next to hashicorp/memberlist: convergence, failure detection, traffic and memory", runMemberlist},
		{"mesh", "many peers in one process over TCP: time and cost to agree on who is there", runMesh},
		{"networks", "two containers on two hosts, with and without a named network: throughput and new connections", runNetworks},
		{"services", "a virtual address and a container's own address: throughput, new connections, and changes of the backends", runServices},
		{"odp", "flows and misses of the Open vSwitch datapath, beside ovs-dpctl and ovs-vswitchd", runODP},
		{"policy", "two pods of a real daemon, with and without network policies: throughput and new connections", runPolicy},
		{"release", "the headline figures of the checkout next to a release; marks what has become worse", runRelease},
		{"rules", "real daemons with access rules, the spoof guard or br_netfilter: throughput and new connections", runRules},
		{"scale", "one real daemon among 300 and 3,000 simulated peers: time to join, memory, CPU time and traffic", runScale},
		{"sleeve", "two containers on two hosts: sleeve next to the kernel's VXLAN and wireguard-go", runSleeve},
		{"station", "two programs with TCP/IP stacks of their own: package station next to the netstack of wireguard-go", runStation},
		{"streams", "one encrypted stream of package mesh next to TLS over TCP, on loopback and on a long path", runStreams},
		{"uplink", "one host behind a slow modem, next to wireguard-go: idle bytes per day, and the delay beside an upload", runUplink},
	}
}

func main() {
	lab.Boot() // as the init of a guest there are no arguments yet
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := toolbox.ExtendPath()
	if err == nil {
		err = run(ctx, os.Args[1:], os.Stdout)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	if len(args) == 0 || args[0] == "list" {
		for _, m := range measurements() {
			fmt.Fprintf(out, "%-12s %s\n", m.name, m.about)
		}
		return nil
	}
	if len(args) == 4 && args[0] == childWord {
		return runChild(ctx, args[1], args[2], args[3])
	}
	for _, m := range measurements() {
		if m.name == args[0] {
			return m.run(ctx, args[1:], out)
		}
	}
	return fmt.Errorf("no measurement %q; `list` names them", args[0])
}
