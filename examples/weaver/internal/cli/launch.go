package cli

import (
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/examples/weaver/input"
)

// launchFlags are the flags of launch, before their values are parsed by config. Names and defaults are those of Weave Net where
// it has the same flag.
type launchFlags struct {
	local                                     localFlags
	docker                                    dockerFlags
	name, nickname, host, password, logLevel  string
	metricsAddr, importFile, policies, uiAddr string
	weaveNetAddr, statusAddr, launchID        string
	ipallocInit, ipallocRange, ipallocSubnet  string
	dnsDomain, dnsListen, resolvConf          string
	mode                                      string
	trusted, overlays, dnsAllow               []string
	connLimit, minProtocol, mtu, dnsTTL       int
	noDiscovery, noDNS, noTAP, resume         bool
	expose, noMasquerade, noMasqLocal         bool
	allowOverlap                              bool
	dnsForwardTimeout, ipallocReclaim, grace  time.Duration
}

func newLaunch() *cobra.Command {
	var f launchFlags
	cmd := &cobra.Command{
		Use:   "launch [flags] [PEER...]",
		Short: "Run the daemon in the foreground, connected to the given peers (host or host:port)",
		RunE: func(cmd *cobra.Command, peers []string) error {
			c, err := f.config(peers)
			if err != nil {
				return err
			}
			return daemon.Run(cmd.Context(), c)
		},
	}
	f.register(cmd)
	return cmd
}

func newReset() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Remove the interfaces, bridge, firewall rules, datapath and encryption of a stopped daemon from this host; keeps its files",
	}
	return afterDaemon(cmd, daemon.Reset)
}

// afterDaemon completes a command for a host on which the daemon is stopped.
func afterDaemon(cmd *cobra.Command, run func(daemon.Config) error) *cobra.Command {
	var p localFlags
	p.register(cmd, "control socket, to check that no daemon runs; blank: no check")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(*cobra.Command, []string) error {
		var errs flagErrors
		c := daemon.Config{Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		p.read(&errs, &c)
		if len(errs) > 0 {
			return errors.Join(errs...)
		}
		return run(c)
	}
	return cmd
}

// localFlags are the flags for the ports, devices and files of a daemon on its host. Commands that need the
// daemon stopped have them too.
type localFlags struct {
	port                       uint16
	bridge, dbPrefix, httpAddr string
}

func (p *localFlags) register(cmd *cobra.Command, socketUsage string) {
	s := cmd.Flags()
	s.Uint16Var(&p.port, "port", 6783, "TCP and UDP port for peers; tunnels use the next UDP port")
	s.StringVar(&p.bridge, "weave-bridge", "weave", "name of the host's bridge")
	s.StringVar(&p.dbPrefix, "db-prefix", "/var/lib/weaver/", "prefix of the daemon's files; blank: store nothing")
	s.StringVar(&p.httpAddr, "http-addr", api.DefaultSocket, socketUsage)
}

func (p *localFlags) read(errs *flagErrors, c *daemon.Config) {
	c.Port = p.port
	c.Bridge = read(errs, "weave-bridge", p.bridge, input.DeviceName)
	c.DBPrefix = read(errs, "db-prefix", p.dbPrefix, input.Text)
	c.HTTPAddr = read(errs, "http-addr", p.httpAddr, api.ParseAddress)
}

func (f *launchFlags) register(cmd *cobra.Command) {
	s := cmd.Flags()
	f.local.register(cmd, "control socket: a path, or host:port; blank: none")
	f.docker.register(cmd)
	s.StringVar(&f.importFile, "import", daemon.ImportAuto, "data file of Weave Net 2.8 from which a new peer imports its name and addresses; blank: none")
	s.StringVar(&f.name, "name", "", "name of this peer, in the form of a MAC address (default: from the last run, Weave Net, the bridge, or the hardware)")
	s.StringVar(&f.nickname, "nickname", "", "nickname of this peer (default: the host name)")
	s.StringVar(&f.host, "host", "", "address to listen on for peers (default: all)")
	s.StringVar(&f.password, "password", "", "password shared by all peers, enables encryption (default: $"+passwordVariable+")")
	s.StringSliceVar(&f.trusted, "trusted-subnets", nil, "subnets of the underlay between which frames are not encrypted")
	s.BoolVar(&f.resume, "resume", false, "connect to the peers of the previous run, with later changes")
	s.StringVar(&f.launchID, "launch-id", "", "another value discards later changes of the peers")
	_ = s.MarkHidden("launch-id") // the flag exists
	s.IntVar(&f.connLimit, "conn-limit", 200, "maximum number of connections to peers, 0 for no limit")
	s.BoolVar(&f.noDiscovery, "no-discovery", false, "connect only to the given peers, not to peers discovered through them")
	s.IntVar(&f.minProtocol, "min-protocol-version", 1, "lowest protocol version to accept")
	s.StringVar(&f.logLevel, "log-level", "info", "debug, info, warning or error")

	s.StringVar(&f.mode, "mode", "", "bridge, bridged_fastdp or fastdp: how containers are connected to the overlays (default: bridged_fastdp if the kernel supports it)")
	s.StringSliceVar(&f.overlays, "overlays", nil, "overlays to offer to peers: fastdp2, fastdp, sleeve2, sleeve (default: all available)")
	s.IntVar(&f.mtu, "mtu", 0, "MTU of bridge and containers in bytes; 0: that of the existing bridge, 1376 for a new one")
	s.BoolVar(&f.noTAP, "no-tap", false, "connect to the bridge with a packet socket instead of a TAP device")
	s.BoolVar(&f.expose, "expose", false, "give the host an address on the overlay, and route between containers and other networks")
	s.BoolVar(&f.noMasquerade, "no-masquerade", false, "with --expose, do not masquerade traffic between containers and other networks")

	s.BoolVar(&f.noMasqLocal, "no-masq-local", false, "with --expose, containers of this host see the source address of connections from other networks")

	s.StringVar(&f.ipallocRange, "ipalloc-range", "10.32.0.0/12", "address range for allocation, the same on all peers; blank: no allocation")
	s.BoolVar(&f.allowOverlap, "ipalloc-allow-overlap", false, "start although the range overlaps with a route of this host")
	s.StringVar(&f.ipallocSubnet, "ipalloc-default-subnet", "", "subnet for containers that request none (default: the range)")
	s.DurationVar(&f.ipallocReclaim, "ipalloc-reclaim-after", 0, "reclaim the address space of peers unreachable for this time, at least 1m, longer than any partition, the same on all peers; 0: a day; -1s: never")
	s.DurationVar(&f.grace, "ipalloc-grace", 0, "time for which the addresses of a stopped container stay reserved, in case it is restarted; 0: 30s")
	s.StringVar(&f.ipallocInit, "ipalloc-init", "", "how peers bootstrap the address ring: consensus[=COUNT], seed=PEER,... or observer")

	s.BoolVar(&f.noDNS, "no-dns", false, "disable the DNS server")
	s.StringVar(&f.dnsDomain, "dns-domain", "weave.local.", "DNS domain of containers")
	s.StringVar(&f.dnsListen, "dns-listen-address", "0.0.0.0:53", "listen address of the DNS server")
	s.IntVar(&f.dnsTTL, "dns-ttl", 1, "TTL of DNS answers in seconds")
	s.DurationVar(&f.dnsForwardTimeout, "dns-fallback-timeout", 5*time.Second, "timeout for queries to other name servers")
	s.StringVar(&f.resolvConf, "resolv-conf", "", "file with the name servers for other domains")
	s.StringSliceVar(&f.dnsAllow, "dns-allow", nil, "subnets whose queries for other domains are forwarded (default: this host, the range, and private addresses)")

	s.StringVar(&f.policies, "network-policies", "", "file with the output of '"+getState+"', read again when it changes: enforce the network policies in it; blank: none")
	s.StringVar(&f.weaveNetAddr, "weave-addr", "", "host:port on loopback for clients of Weave Net, such as the weave command; blank: none, unless --http-addr is one")
	s.StringVar(&f.statusAddr, "status-addr", "", "host:port to serve the status, report and metrics of Weave Net on; blank: none")
	s.StringVar(&f.uiAddr, "ui-addr", "", "host:port on loopback to serve the topology page on, whose URL 'weaver ui' prints; blank: none")
	s.StringVar(&f.metricsAddr, "metrics-addr", "", "host:port to serve metrics on; blank: only on the control socket")
}
