package docker

import (
	"errors"
	"regexp"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
)

// Config configures the connection to a Docker engine. With the zero value the daemon does not use
// Docker. The public type daemon.Docker has the same fields, and documents them.
type Config struct {
	API             string
	OptionalAPI     bool
	Plugin          bool
	PluginSocket    string
	ImplicitDefault bool

	Proxy                              bool
	Listen                             []string
	TLS                                proxy.TLS
	AllowOpenProxy                     bool
	OnlyIfAsked                        bool
	HostnameLabel, HostnameReplacement string
	HostnameMatch                      *regexp.Regexp
	RewriteInspect                     bool
	WithoutDNS                         bool
	NoMulticastRoute                   bool
	NoHosts                            bool
	Bridge                             string
	AllowBridge                        bool
}

// DefaultPluginSocket is the socket on which Docker calls the plugin.
const DefaultPluginSocket = "/run/docker/plugins/" + plugin.Name + ".sock"

// Validate returns an error if the configuration needs something that the core does not provide.
func (c Config) Validate(daemon core.Config) error {
	if c.Plugin && daemon.HTTPAddr == "" {
		return errors.New("--plugin needs --http-addr, because Docker's calls arrive on the control socket")
	}
	if c.Proxy && daemon.DBPrefix == "" {
		return errors.New("--proxy needs --db-prefix, because containers mount a directory from there")
	}
	if !c.Proxy && (c.TLS.Enabled || c.TLS.Verify) {
		return errors.New("--tls and --tlsverify need --proxy, because they protect only the Docker proxy; to encrypt traffic between hosts, set a password")
	}
	if c.proxyIsOpen() && !c.AllowOpenProxy {
		return errors.New("the Docker proxy on TCP would give root access to anybody who reaches it; " +
			"use its Unix socket by omitting -H tcp:// and --tls, or pass --tlsverify, or accept the risk with --allow-open-proxy")
	}
	return nil
}

// proxyMayUseTCP reports whether the operator has asked for a proxy on TCP. Without an address, the
// proxy then uses TCP if Docker does. Docker's address alone is no such request, because Docker may
// listen on loopback or verify its clients.
func (c Config) proxyMayUseTCP() bool {
	if len(c.Listen) > 0 {
		return slices.ContainsFunc(c.Listen, isTCP)
	}
	return c.TLS.Enabled || c.TLS.Verify || c.AllowOpenProxy
}

// proxyIsOpen reports whether the proxy may serve clients on TCP without authenticating them.
func (c Config) proxyIsOpen() bool { return c.Proxy && c.proxyMayUseTCP() && !c.TLS.Verify }

// Gaps reports an open proxy, and TLS files that were specified for the proxy but are not used.
func (c Config) Gaps() (gaps []api.ProtectionGap) {
	if c.proxyIsOpen() {
		gaps = append(gaps, api.ProtectionGap{Text: "anybody who reaches the Docker proxy on TCP has root access: --tlsverify is not set"})
	}

	switch t := c.TLS; {
	case !c.Proxy || t.Verify:
	case t.CA != "":
		gaps = append(gaps, api.ProtectionGap{Text: "the Docker proxy accepts any client: --tlscacert has no effect without --tlsverify", Mistake: true})
	case !t.Enabled && t.Cert+t.Key != "":
		gaps = append(gaps, api.ProtectionGap{Text: "the Docker proxy is unencrypted: --tlscert and --tlskey have no effect without --tls or --tlsverify", Mistake: true})
	}
	return gaps
}

// AddFlags defines the flags of launch for Docker, which set c. Names and defaults are the same as in Weave Net.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	userinput.Var(s, &c.API, "docker-api", "", "address of Docker's API (default: $DOCKER_HOST or Docker's socket); "+
		"if empty, containers start without their access rules while that default is unreachable", input.Text)
	s.BoolVar(&c.Plugin, "plugin", false, "provide the Docker network driver "+plugin.Name)
	userinput.Var(s, &c.PluginSocket, "plugin-mesh-socket", "", "socket on which Docker calls the driver (default: in Docker's plugin directory)", input.Text)
	userinput.Var(s, &c.Bridge, "docker-bridge", "docker0", "name of Docker's bridge", input.DeviceName)
	s.BoolVar(&c.AllowBridge, "allow-docker-bridge", false, "let containers on Docker's bridge reach the overlay and this host's peer ports")
	s.BoolVar(&c.Proxy, "proxy", false, "run a proxy for Docker's API that attaches the containers created through it")
	listen := s.StringArrayP("listen", "H", nil, "listen address of the proxy, as unix://PATH or tcp://HOST:PORT (default: unix://"+proxy.DefaultSocket+")")
	s.BoolVar(&c.TLS.Enabled, "tls", false, "use TLS on the proxy's TCP addresses")
	s.BoolVar(&c.TLS.Verify, "tlsverify", false, "use TLS and require client certificates")
	s.BoolVar(&c.AllowOpenProxy, "allow-open-proxy", false, "let the proxy listen on TCP without --tlsverify, although anybody who reaches it has root access")
	s.StringVar(&c.TLS.CA, "tlscacert", "", "CA certificate for verifying clients (default: ca.pem in $DOCKER_CERT_PATH or ~/.docker)")
	s.StringVar(&c.TLS.Cert, "tlscert", "", "certificate of the proxy (default: cert.pem in the same directory)")
	s.StringVar(&c.TLS.Key, "tlskey", "", "private key of the proxy (default: key.pem in the same directory)")
	s.BoolVar(&c.OnlyIfAsked, "no-default-ipalloc", false, "attach only containers that set WEAVE_CIDR")
	s.StringVar(&c.HostnameLabel, "hostname-from-label", "", "take a container's host name from this label")
	userinput.Var(s, &c.HostnameMatch, "hostname-match", "(.*)", "regular expression for the part of a container's name to replace when deriving its host name", regexp.Compile)
	s.StringVar(&c.HostnameReplacement, "hostname-replacement", "$1", "replacement for --hostname-match; $1 and ${name} refer to its groups")
	s.BoolVar(&c.RewriteInspect, "rewrite-inspect", false, "show overlay addresses in the output of 'docker inspect'")
	s.BoolVar(&c.NoHosts, "no-rewrite-hosts", false, "do not rewrite /etc/hosts in containers")
	s.BoolVar(&c.WithoutDNS, "without-dns", false, "do not register containers in DNS or set their name server")
	s.BoolVar(&c.NoMulticastRoute, "no-multicast-route", false, "do not add a multicast route to containers")
	s.OnRead(func() (err error) {
		c.OptionalAPI = s.Changed("docker-api") && c.API == ""
		c.Listen, err = userinput.ParseList("listen", *listen, input.Text)
		return err
	})
}
