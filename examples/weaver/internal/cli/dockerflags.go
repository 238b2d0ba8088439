package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/background"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/input"
)

// dockerFlags are the flags of launch for Docker. Names and defaults are those of Weave Net.
type dockerFlags struct {
	api, socket, bridge              string
	plugin, proxy                    bool
	listen                           []string
	tls                              proxy.TLS
	label, match, replacement        string
	rewriteInspect, onlyIfAsked      bool
	noHosts, withoutDNS, noMulticast bool
}

func (f *dockerFlags) register(cmd *cobra.Command) {
	s := cmd.Flags()
	s.StringVar(&f.api, "docker-api", "", "address of Docker's API (default: $DOCKER_HOST, or Docker's socket)")
	s.BoolVar(&f.plugin, "plugin", false, "serve Docker networks with the driver "+plugin.Name)
	s.StringVar(&f.socket, "plugin-mesh-socket", "", "socket on which Docker calls the driver (default: in Docker's directory for plugins)")
	s.StringVar(&f.bridge, "docker-bridge", "docker0", "name of Docker's bridge")
	s.BoolVar(&f.proxy, "proxy", false, "run a proxy for Docker's API, which attaches the containers that are created through it")
	s.StringArrayVarP(&f.listen, "listen", "H", nil, "address of the proxy: unix://PATH or tcp://HOST:PORT (default: unix://"+proxy.DefaultSocket+")")
	s.BoolVar(&f.tls.Enabled, "tls", false, "the proxy uses TLS on TCP")
	s.BoolVar(&f.tls.Verify, "tlsverify", false, "the proxy uses TLS, and requires certificates of clients")
	s.StringVar(&f.tls.CA, "tlscacert", "", "certificate authority of clients (default: ca.pem in $DOCKER_CERT_PATH or ~/.docker)")
	s.StringVar(&f.tls.Cert, "tlscert", "", "certificate of the proxy (default: cert.pem there)")
	s.StringVar(&f.tls.Key, "tlskey", "", "key of the proxy (default: key.pem there)")
	s.BoolVar(&f.onlyIfAsked, "no-default-ipalloc", false, "attach only containers with the variable WEAVE_CIDR")
	s.StringVar(&f.label, "hostname-from-label", "", "label of a container with its host name")
	s.StringVar(&f.match, "hostname-match", "(.*)", "regular expression; the part of a container's name that it matches is replaced to get the host name")
	s.StringVar(&f.replacement, "hostname-replacement", "$1", "replacement, in which $1 and ${name} stand for groups")
	s.BoolVar(&f.rewriteInspect, "rewrite-inspect", false, "show addresses on the overlay in the answers to 'docker inspect'")
	s.BoolVar(&f.noHosts, "no-rewrite-hosts", false, "leave /etc/hosts in containers as it is")
	s.BoolVar(&f.withoutDNS, "without-dns", false, "give containers neither a DNS name nor a DNS server")
	s.BoolVar(&f.noMulticast, "no-multicast-route", false, "give containers no route for multicast")
}

func (f *dockerFlags) read(errs *flagErrors, c *daemon.Config) {
	c.Docker = daemon.Docker{
		Plugin: f.plugin, Proxy: f.proxy, TLS: f.tls, OnlyIfAsked: f.onlyIfAsked, HostnameLabel: f.label, HostnameReplacement: f.replacement,
		RewriteInspect: f.rewriteInspect, WithoutDNS: f.withoutDNS, NoMulticastRoute: f.noMulticast, NoHosts: f.noHosts,
		HostnameMatch: read(errs, "hostname-match", f.match, regexp.Compile),
	}
	c.Docker.Listen = readList(errs, "listen", f.listen, input.Text)
	c.Docker.Bridge = read(errs, "docker-bridge", f.bridge, input.DeviceName)
	c.Docker.API = read(errs, "docker-api", f.api, input.Text)
	c.Docker.PluginSocket = read(errs, "plugin-mesh-socket", f.socket, input.Text)
}

// newDockerPlugin returns the command with which the daemon starts the relay of the Docker plugin. A service manager may run it,
// too, so that the plugin is available before the daemon.
func newDockerPlugin() *cobra.Command {
	var r plugin.Relay
	var background bool
	cmd := &cobra.Command{
		Use:   daemon.RelayCommand,
		Short: "Listen for Docker's calls to the network driver, also while no daemon runs",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if background {
				return runInBackground("--plugin-mesh-socket", r.Socket, "--http-addr", r.Control)
			}
			r.Version = version
			return r.Run(cmd.Context())
		},
	}
	s := cmd.Flags()
	s.StringVar(&r.Socket, "plugin-mesh-socket", daemon.DefaultPluginSocket, "socket on which Docker calls the driver")
	s.StringVar(&r.Control, "http-addr", api.DefaultSocket, "control socket of the daemon")
	s.BoolVar(&background, "background", false, "return at once, and keep running")
	return cmd
}

func runInBackground(flags ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, append([]string{daemon.RelayCommand}, flags...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

// retireDocker removes the Docker network of a daemon that was stopped, and ends the relay of the plugin if no other network needs
// it. The engine is that of the daemon: DOCKER_HOST of this process may lead to another host.
func retireDocker(ctx context.Context, s background.Service, socket string) error {
	job, err := s.Job()
	if err != nil {
		return err
	}
	var f launchFlags
	cmd := &cobra.Command{}
	f.register(cmd)
	if err := cmd.ParseFlags(job.Args); err != nil {
		return err
	}
	relay := plugin.Relay{Socket: cmp.Or(f.docker.socket, daemon.DefaultPluginSocket), Control: socket}
	busy, err := docker.Retire(ctx, cmp.Or(f.docker.api, docker.Address(job.Variable)), relay)
	if errors.Is(err, docker.ErrNotRetired) {
		fmt.Fprintln(os.Stderr, "WARNING:", err)
		return nil
	}
	if len(busy) > 0 {
		const shown = 12 // as much as Docker shows
		for i, id := range busy {
			busy[i] = id[:min(shown, len(id))]
		}
		fmt.Fprintf(os.Stderr, "WARNING: the Docker network %s stays, since containers are on it: %s\n", docker.DefaultNetwork, strings.Join(busy, " "))
	}
	return err
}
