package core

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// DefaultDBPrefix is the default of --db-prefix.
const DefaultDBPrefix = "/var/lib/weaver/"

// Values of the flags --overlays and --mode. The preferred overlays come first.
var (
	OverlayNames = []string{"fastdp2", "fastdp", "sleeve2", "sleeve", "tcp"}
	ModeNames    = []string{string(hostnet.ModeBridge), string(hostnet.ModeBridgedFastdp), string(hostnet.ModeBridgedVXLAN), string(hostnet.ModeFastdp)}
)

// AddLocalFlags defines the flags that locate a daemon on its host: its port, bridge, files and control
// socket. Commands that work on a stopped daemon have these flags too. SocketUsage is the help text of
// --http-addr.
func (c *Config) AddLocalFlags(s *userinput.FlagSet, socketUsage string) {
	s.Uint16Var(&c.Port, "port", 6783, "TCP and UDP port for peers; tunnels use the next UDP port")
	userinput.Var(s, &c.Bridge, "weave-bridge", "weave", "name of the host's bridge", input.DeviceName)
	userinput.Var(s, &c.DBPrefix, "db-prefix", DefaultDBPrefix, "path prefix of the daemon's state files; empty stores nothing", input.Text)
	userinput.Var(s, &c.HTTPAddr, "http-addr", api.DefaultSocket, socketUsage, api.ParseAddress)
}

// AddFlags defines the core's flags of the launch command, which set c. Where Weave Net has the same
// flag, the name and the default are the same. [Config.WithDefaults] checks the combination of the values.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	c.AddLocalFlags(s, "path of the control socket, or host:port with --allow-tcp-control; empty disables it")
	userinput.Var(s, &c.Name, "name", "", "name of this peer, in the form of a MAC address (default: kept from the previous run, or derived from Weave Net, the bridge or the hardware)", userinput.PeerName)
	userinput.Var(s, &c.Nickname, "nickname", "", "nickname of this peer (default: the host name)", input.Text)
	userinput.Var(s, &c.Host, "host", "", "address to listen on for peers (default: all)", input.Addr)
	userinput.Var(s, &c.Advertise, "advertise", "", "IP address, or address:port, at which peers should dial this host (default: the address that they see, then this host's own addresses)", parseAdvertise)
	password := s.String("password", "", "encrypt traffic with this password, which all peers must share (default: $"+protection.PasswordVariable+")")
	s.OnRead(func() error {
		c.Password = []byte(cmp.Or(*password, s.Getenv(protection.PasswordVariable)))
		return nil
	})
	c.Admission.AddFlags(s)
	s.BoolVar(&c.AllowWorkloadPeers, "allow-workload-peers", false, "let containers reach the hosts' peer ports, although peers without a password are admitted")
	s.BoolVar(&c.AllowTCPControl, "allow-tcp-control", false, "accept a host:port as --http-addr, although anybody who reaches it can control the daemon")
	userinput.ListVar(s, &c.TrustedSubnets, "trusted-subnets", "underlay subnets in which container traffic is sent unencrypted", userinput.Network)
	s.BoolVar(&c.Resume, "resume", false, "connect to the peers of the previous run, including changes made by connect and forget")
	s.StringVar(&c.LaunchID, "launch-id", "", "a new value discards the changes made by connect and forget")
	_ = s.MarkHidden("launch-id") // the flag exists
	connLimit := s.Int("conn-limit", 200, "maximum number of connections to peers; 0 means no limit")
	fullMesh := s.Int("full-mesh", 32, "number of hosts up to which every host connects to every other; 0 means always")
	s.BoolVar(&c.NoDiscovery, "no-discovery", false, "connect only to the given peers, not to peers discovered through them")
	s.BoolVar(&c.PortMapping, "port-mapping", false, "ask the NAT gateway to forward the UDP port to this host, with PCP, NAT-PMP or UPnP")
	s.BoolVar(&c.Leaf, "leaf", false, "for a host on a slow or metered link: keep two connections, relay nothing, and stay quiet while idle")
	s.BoolVar(&c.Ephemeral, "ephemeral", false, "for a host that an autoscaler replaces: leave the cluster at an orderly stop, unless the host has workloads, routes or manual DNS names")
	userinput.Var(s, &c.UplinkRate, "uplink-rate", "", "send to other hosts at no more than this rate, such as 9.5mbit; set it slightly below the uplink's rate, so that uploads do not delay other traffic; the host then sends in user space (default: no limit)", input.Rate)
	s.BoolVar(&c.PreferNear, "prefer-near", false, "let this host's clients use the nearest healthy backends of a service, and list the nearest addresses of a name first")
	s.IntVar(&c.MinProtocol, "min-protocol-version", 1, "lowest protocol version to accept")
	userinput.Var(s, &c.Log, "log-level", "info", "log level: debug, info, warning or error", newLogger)

	userinput.Var(s, &c.Mode, "mode", "", "how containers connect to the overlay: bridged_fastdp, bridged_vxlan, bridge or fastdp (default: the first that the kernel supports)", parseMode)
	userinput.ListVar(s, &c.Overlays, "overlays", "overlays to offer to peers: fastdp2, fastdp, sleeve2, sleeve, and tcp as their last resort (default: all available)", parseOverlay)
	s.IntVar(&c.MTU, "mtu", 0, "MTU of the bridge and containers in bytes (default: the existing bridge's MTU, or 1376)")
	userinput.Var(s, &c.Shortcut, "shortcut", shortcutAuto, "in mode bridged_vxlan, bypass the bridge and the IP stack with eBPF: auto (unless a firewall rule or another setting could apply), on (bypass only the bridge), off, or direct (tunnel packets always bypass the host's firewall)", parseShortcut)
	s.BoolVar(&c.NoTAP, "no-tap", false, "connect to the bridge with a packet socket instead of a TAP device")
	s.BoolVar(&c.NoMulticastSnooping, "no-multicast-snooping", false, "receive and send all multicast groups, for containers whose firewall drops IGMP queries, and flood all ARP requests")
	s.BoolVar(&c.RAGuard, "ra-guard", false, "drop IPv6 router advertisements even from running containers that an earlier release has attached")
	s.BoolVar(&c.NoRAGuard, "no-ra-guard", false, "let all containers send IPv6 router advertisements")
	s.BoolVar(&c.SpoofGuard, "spoof-guard", false, "limit containers to their own MAC address, and to their own IP addresses even outside --ipalloc-range")
	s.BoolVar(&c.NoBackstop, "no-backstop", false, "enforce named networks, guards and network policies only with nftables, and add no tc filters or routing rules for them")
	maxPortMACs := s.Int("max-port-macs", 1024, "maximum number of MAC addresses behind one container's bridge port, 0 for no limit")
	s.BoolVar(&c.Expose, "expose", false, "give the host an address on the overlay, and route between containers and other networks")
	s.BoolVar(&c.NoMasquerade, "no-masquerade", false, "with --expose, do not masquerade traffic between containers and other networks")
	userinput.Var(s, &c.NoRoutes, "routes", "subnets", "routes for the containers that do not choose for themselves: subnets or none; see weaver route", parseNoRoutes)
	s.BoolVar(&c.NoMasqueradeLocal, "no-masq-local", false, "with --expose, preserve the source address of external connections to this host's containers")

	ipallocRange := s.String("ipalloc-range", "10.32.0.0/12", "address ranges for containers, at most one IPv4 and one IPv6 range, which must be the same on all peers; empty disables allocation")
	s.BoolVar(&c.IPv6, "ipv6", false, "also give containers an IPv6 address, from a unique local prefix unless --ipalloc-range has an IPv6 range")
	s.BoolVar(&c.AllowOverlap, "ipalloc-allow-overlap", false, "start even if the range overlaps with a route on this host")
	ipallocSubnet := s.String("ipalloc-default-subnet", "", "subnets for containers that do not request one, at most one per IP family (default: the whole IPv4 range, and the first /64 of the IPv6 range)")
	s.DurationVar(&c.ReclaimAfter, "ipalloc-reclaim-after", 0, "reclaim the addresses of peers that have been unreachable for this long; it must be at least 1m, longer than any partition, and the same on all peers; -1s means never (default: 24h)")
	s.DurationVar(&c.Grace, "ipalloc-grace", 0, "how long a stopped container's addresses stay reserved in case it restarts (default: 30s)")
	userinput.Var(s, &c.Bootstrap, "ipalloc-init", "", "how peers bootstrap the address ring: consensus[=COUNT], seed=PEER,... or observer", parseBootstrap)

	s.BoolVar(&c.NoDNS, "no-dns", false, "disable the DNS server")
	userinput.Var(s, &c.DNSDomain, "dns-domain", "weave.local.", "DNS domain of containers", userinput.Domain)
	userinput.Var(s, &c.DNSListen, "dns-listen-address", "", "listen address of the DNS server, or 'bridges' for only the overlay and docker0; by default, port 53 of each address of the host that no other name server uses, or 'bridges' if the host has its own resolver", parseDNSListen)
	dnsTTL := s.Int("dns-ttl", 1, "TTL of DNS answers in seconds")
	dnsCache := s.Int("dns-cache-size", 10000, "number of upstream responses that the DNS server caches; 0 disables the cache")
	s.DurationVar(&c.DNSForwardTimeout, "dns-fallback-timeout", 5*time.Second, "timeout for queries to upstream name servers")
	userinput.Var(s, &c.ResolvConf, "resolv-conf", "", "resolv.conf file with the upstream name servers (default: the host's resolvers)", input.Text)
	userinput.ListVar(s, &c.DNSAllow, "dns-allow", "further subnets that may use the DNS server, which always answers this host, its local bridges and the overlay", userinput.Network)
	s.DurationVar(&c.MinAnswerLifetime, "min-answer-lifetime", 0, "how long the addresses of a name in an allow-to list stay open if its TTL is shorter (default: 1m)")

	s.OnRead(func() error {
		// Config reserves zero for its defaults, and takes a negative value for a flag's zero.
		c.ConnLimit, c.FullMesh, c.MaxPortMACs = cmp.Or(*connLimit, -1), cmp.Or(*fullMesh, -1), cmp.Or(*maxPortMACs, -1)
		c.DNSTTL, c.DNSCacheSize = cmp.Or(time.Duration(*dnsTTL)*time.Second, -1), cmp.Or(*dnsCache, -1)
		if len(c.Password) == 0 {
			c.PasswordSlips = protection.FindSlips(s.Changed("password"), s.Environ())
		}
		c.Gaps = EncryptionGaps(*c)
		if c.Log == nil {
			c.Log, _ = newLogger("info")
		}
		errs := make([]error, 2)
		c.Range, c.Range6, c.IPv6First, errs[0] = parseSubnets("ipalloc-range", *ipallocRange)
		c.DefaultSubnet, c.DefaultSubnet6, _, errs[1] = parseSubnets("ipalloc-default-subnet", *ipallocSubnet)
		if c.RAGuard && c.NoRAGuard {
			errs = append(errs, errors.New("--ra-guard and --no-ra-guard contradict each other"))
		}
		if *maxPortMACs < 0 {
			errs = append(errs, errors.New("--max-port-macs must not be negative"))
		}
		if *dnsCache < 0 {
			errs = append(errs, errors.New("--dns-cache-size must not be negative"))
		}
		if *fullMesh < 0 {
			errs = append(errs, errors.New("--full-mesh must not be negative"))
		}
		return errors.Join(errs...)
	})
}

// parseAdvertise parses an IP address with an optional port. Port 0 stands for the listening port.
func parseAdvertise(s string) (netip.AddrPort, error) {
	at, err := netip.ParseAddrPort(input.Trim(s))
	addr := at.Addr().Unmap()
	if err != nil {
		addr, err = input.Addr(s)
	}

	switch {
	case err != nil:
		return netip.AddrPort{}, fmt.Errorf("invalid address %q: want an IP address or address:port", s)
	case addr.IsUnspecified(), addr.IsMulticast(), addr.Zone() != "":
		return netip.AddrPort{}, fmt.Errorf("invalid address %q: other hosts cannot dial it", s)
	}
	return netip.AddrPortFrom(addr, at.Port()), nil
}

func parseShortcut(s string) (string, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	return s, checkShortcut(s)
}

func parseMode(s string) (hostnet.Mode, error) {
	mode, err := userinput.Choice(s, ModeNames...)
	return hostnet.Mode(mode), err
}

func parseOverlay(s string) (string, error) { return userinput.Choice(s, OverlayNames...) }

// parseDNSListen parses the listen address of the DNS server.
func parseDNSListen(s string) (string, error) {
	if strings.EqualFold(input.Trim(s), overlayip.ResolverOnBridges) {
		return overlayip.ResolverOnBridges, nil
	}
	addr, err := userinput.AddrPort(s, overlayip.ResolverPort)
	return addr.String(), err
}

// parseBootstrap parses how the first address ring is created: consensus, consensus=N, seed=name,... or observer.
func parseBootstrap(s string) (ipam.Bootstrap, error) {
	mode, value, given := strings.Cut(s, "=")
	switch mode = strings.ToLower(input.Trim(mode)); {
	case mode == "consensus" && !given:
		return ipam.Consensus(0), nil
	case mode == "consensus":
		n, err := strconv.Atoi(input.Trim(value))
		if err != nil || n < 0 {
			return ipam.Bootstrap{}, fmt.Errorf("invalid peer count in consensus=%s", value)
		}
		return ipam.Consensus(n), nil
	case mode == "seed" && given:
		var names []peer.Name
		for _, text := range input.List(value) {
			name, err := userinput.PeerName(text)
			if err != nil {
				return ipam.Bootstrap{}, err
			}
			names = append(names, name)
		}
		if len(names) == 0 {
			return ipam.Bootstrap{}, errors.New("seed= needs at least one peer name")
		}
		return ipam.Seed(names...), nil
	case mode == "observer" && !given:
		return ipam.Observer(), nil
	}
	return ipam.Bootstrap{}, fmt.Errorf("unknown value %q (valid: consensus, consensus=COUNT, seed=PEER,..., observer)", s)
}

func newLogger(level string) (*slog.Logger, error) {
	level = input.Trim(level)
	levels := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warning": slog.LevelWarn, "warn": slog.LevelWarn, "error": slog.LevelError,
	}
	l, ok := levels[strings.ToLower(level)]
	if !ok {
		return nil, fmt.Errorf("unknown level %q (valid: debug, info, warning, error)", level)
	}
	return slog.New(slog.NewTextHandler(escape.NewWriter(os.Stderr), &slog.HandlerOptions{Level: l})), nil
}
