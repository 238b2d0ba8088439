package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// passwordVariable is the environment variable for the password. Unlike a flag, it is not visible in the list of processes.
const passwordVariable = "WEAVE_PASSWORD"

// overlayNames are the names of all overlays, the preferred ones first.
var overlayNames = []string{"fastdp2", "fastdp", "sleeve2", "sleeve"}

// flagErrors are the errors in the values of flags.
type flagErrors []error

func (e *flagErrors) add(flag string, err error) {
	if err != nil {
		*e = append(*e, fmt.Errorf("--%s: %w", flag, err))
	}
}

// read parses the value of a flag, and adds an error to errs. For a blank value it returns the zero value.
func read[T any](errs *flagErrors, flag, s string, parse func(string) (T, error)) (value T) {
	if input.Trim(s) == "" {
		return value
	}
	value, err := parse(s)
	errs.add(flag, err)
	return value
}

// readList parses the elements of a list flag.
func readList[T any](errs *flagErrors, flag string, lists []string, parse func(string) (T, error)) (values []T) {
	for _, s := range input.List(lists...) {
		values = append(values, read(errs, flag, s, parse))
	}
	return values
}

// config converts the flags to a configuration. The daemon validates their combination.
func (f *launchFlags) config(peers []string) (daemon.Config, error) {
	var errs flagErrors
	c := daemon.Config{
		Version: version, Password: []byte(cmp.Or(f.password, os.Getenv(passwordVariable))),
		Resume: f.resume, LaunchID: f.launchID, ConnLimit: f.connLimit, NoDiscovery: f.noDiscovery, MinProtocol: f.minProtocol,
		MTU: f.mtu, NoTAP: f.noTAP, Expose: f.expose, NoMasquerade: f.noMasquerade, NoMasqueradeLocal: f.noMasqLocal,
		NoDNS: f.noDNS, DNSTTL: time.Duration(f.dnsTTL) * time.Second, DNSForwardTimeout: f.dnsForwardTimeout,
		AllowOverlap: f.allowOverlap, ReclaimAfter: f.ipallocReclaim, Grace: f.grace,
	}
	if f.dnsTTL == 0 {
		c.DNSTTL = -1 // 0 means the default there
	}
	if f.connLimit == 0 {
		c.ConnLimit = -1 // likewise
	}
	c.Name = read(&errs, "name", f.name, input.PeerName)
	c.Nickname = read(&errs, "nickname", f.nickname, input.Text)
	c.Host = read(&errs, "host", f.host, input.Addr)
	c.TrustedSubnets = readList(&errs, "trusted-subnets", f.trusted, input.Network)
	c.Mode = read(&errs, "mode", f.mode, parseMode)
	c.Overlays = readList(&errs, "overlays", f.overlays, parseOverlay)
	c.Range = read(&errs, "ipalloc-range", f.ipallocRange, input.Subnet)
	c.DefaultSubnet = read(&errs, "ipalloc-default-subnet", f.ipallocSubnet, input.Subnet)
	c.Bootstrap = read(&errs, "ipalloc-init", f.ipallocInit, parseBootstrap)
	c.DNSDomain = read(&errs, "dns-domain", f.dnsDomain, input.Domain)
	c.ResolvConf = read(&errs, "resolv-conf", f.resolvConf, input.Text)
	c.DNSListen = read(&errs, "dns-listen-address", f.dnsListen, parseDNSListen)
	c.DNSAllow = readList(&errs, "dns-allow", f.dnsAllow, input.Network)
	c.MetricsAddr = read(&errs, "metrics-addr", f.metricsAddr, input.HostPort)
	c.UIAddr = read(&errs, "ui-addr", f.uiAddr, input.HostPort)
	c.WeaveNetAddr = read(&errs, "weave-addr", f.weaveNetAddr, input.HostPort)
	c.StatusAddr = read(&errs, "status-addr", f.statusAddr, input.HostPort)
	c.Import = read(&errs, "import", f.importFile, input.Text)
	f.local.read(&errs, &c)
	f.docker.read(&errs, &c)
	c.Log = read(&errs, "log-level", cmp.Or(input.Trim(f.logLevel), "info"), newLogger)
	if file := read(&errs, "network-policies", f.policies, input.Text); file != "" {
		c.Cluster = func(ctx context.Context, e *enforce.Enforcer) error {
			return kube.Follow(ctx, file, c.Log, func(o policy.Objects, p kube.Problems) { e.Sync(o, p) })
		}
	}
	for _, p := range input.List(peers...) {
		target, err := input.Target(p)
		if err != nil {
			errs = append(errs, err)
		}
		c.Peers = append(c.Peers, target)
	}
	return c, errors.Join(errs...)
}

func parseMode(s string) (daemon.Mode, error) {
	mode, err := input.Choice(s, string(daemon.ModeBridge), string(daemon.ModeBridged), string(daemon.ModeDirect))
	return daemon.Mode(mode), err
}

func parseOverlay(s string) (string, error) { return input.Choice(s, overlayNames...) }

// parseDNSListen parses the listen address of the DNS server.
func parseDNSListen(s string) (string, error) {
	const port = 53
	addr, err := input.AddrPort(s, port)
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
			return ipam.Bootstrap{}, fmt.Errorf("consensus=%s: want a number of peers", value)
		}
		return ipam.Consensus(n), nil
	case mode == "seed" && given:
		var names []peer.Name
		for _, text := range input.List(value) {
			name, err := input.PeerName(text)
			if err != nil {
				return ipam.Bootstrap{}, err
			}
			names = append(names, name)
		}
		if len(names) == 0 {
			return ipam.Bootstrap{}, errors.New("seed=: want names of peers")
		}
		return ipam.Seed(names...), nil
	case mode == "observer" && !given:
		return ipam.Observer(), nil
	}
	return ipam.Bootstrap{}, fmt.Errorf("%q is none of consensus[=COUNT], seed=PEER,... and observer", s)
}

func newLogger(level string) (*slog.Logger, error) {
	levels := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warning": slog.LevelWarn, "warn": slog.LevelWarn, "error": slog.LevelError,
	}
	l, ok := levels[strings.ToLower(level)]
	if !ok {
		return nil, fmt.Errorf("%q is none of debug, info, warning and error", level)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: l})), nil
}
