package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/background"
	"github.com/overweave/overweave/examples/weaver/internal/container"
)

// Command implements the weave command.
type Command struct {
	Host
	Out, Err io.Writer
	// Version is the version of this executable.
	Version string
	// Service runs the daemon.
	Service background.Service
	// Supported reports whether the daemon has an option.
	Supported func(option string) bool

	// Check, if not nil, is called before the daemon starts or restarts with a job. An error prevents that.
	Check func(ctx context.Context, job background.Job) error
	// Retire, if not nil, is called with the daemon's control socket after the daemon has stopped.
	Retire func(ctx context.Context, socket string) error

	getenv    func(string) string
	lookupenv func(string) (string, bool)
	local     bool // --local was given
}

// Exit codes.
const (
	exitFailure    = 1
	exitStopped    = 2 // the container exists and does not run
	exitRunning    = 3 // launch: the daemon runs already
	exitNoService  = 4
	exitNoDaemon   = 7
	defaultAddr    = "127.0.0.1:6784"
	defaultStatus  = "127.0.0.1:6782"
	defaultDir     = "/var/lib/weaver/"
	defaultService = "weave"
)

// failure is an error with an exit code. Without a text, nothing is printed.
type failure struct {
	code int
	text string
}

func (f failure) Error() string { return f.text }

// errUsage makes the command print its usage.
var errUsage = errors.New("usage")

// New returns a Command configured from this process's environment variables.
func New(version string, containers container.Finder, supported func(option string) bool) (*Command, error) {
	if strings.Contains(os.Getenv("DOCKER_CLIENT_ARGS"), "--tls") && os.Getenv("DOCKER_CERT_PATH") == "" {
		return nil, errors.New("DOCKER_CLIENT_ARGS is ignored, so its TLS options would have no effect; set DOCKER_HOST, DOCKER_CERT_PATH and DOCKER_TLS_VERIFY instead")
	}
	address := cmp.Or(os.Getenv("WEAVE_HTTP_ADDR"), defaultAddr)
	if !strings.Contains(address, ":") {
		address += ":6784"
	}
	if strings.HasPrefix(address, ":") {
		address = "127.0.0.1" + address
	}
	address, err := api.ParseAddress(address)
	if err != nil {
		return nil, fmt.Errorf("WEAVE_HTTP_ADDR: %w", err)
	}
	return &Command{
		Host: Host{
			Client: api.NewClient(address), Bridge: "weave", Containers: containers, Warnings: os.Stderr,
		},
		Out: os.Stdout, Err: os.Stderr, Version: version, Supported: supported, getenv: os.Getenv, lookupenv: os.LookupEnv,
		Service: background.Service{Name: cmp.Or(os.Getenv("WEAVE_CONTAINER_NAME"), defaultService), Dir: cmp.Or(os.Getenv("WEAVE_DIR"), defaultDir)},
	}, nil
}

type handler func(*Command, context.Context, []string) error

// noArgs returns the handler of a command that takes no arguments.
func noArgs(run func(*Command, context.Context) error) handler {
	return func(c *Command, ctx context.Context, args []string) error {
		if len(args) > 0 {
			return errUsage
		}
		return run(c, ctx)
	}
}

var commands = map[string]handler{
	"attach": (*Command).attach, "detach": (*Command).detach, "expose": (*Command).expose, "hide": (*Command).hide,
	"dns-add": (*Command).dnsAdd, "dns-remove": (*Command).dnsRemove, "dns-lookup": (*Command).dnsLookup, "dns-args": (*Command).dnsArgs,
	"status": (*Command).status, "report": (*Command).report, "ps": (*Command).ps, "version": (*Command).version,
	"connect": (*Command).connect, "forget": (*Command).forget, "rmpeer": (*Command).removePeers, "prime": noArgs((*Command).Prime),
	"launch": (*Command).launch, "stop": noArgs((*Command).stop), "reset": (*Command).reset, "daemon": (*Command).daemon,
	"setup": noArgs((*Command).setup), "setup-cni": noArgs((*Command).setup),
	"env": (*Command).environment, "config": noArgs((*Command).config),
	"bridge-type": noArgs((*Command).bridgeType), "docker-bridge-ip": noArgs((*Command).dockerBridgeIP),
}

// removed are commands of Weave Net before 2.0.
var removed = strings.Fields("run start restart launch-router stop-router launch-proxy stop-proxy launch-plugin stop-plugin")

const usage = `Usage:

weave launch        [--password PASSWORD] [--ipalloc-range CIDR] [--no-restart] [OPTION...] [PEER...]
weave stop
weave reset         [--force]
weave daemon        pid | restart | log [-f]

weave status        [targets | connections | peers | dns | ipam]
weave report        [-f TEMPLATE]
weave ps            [CONTAINER...]
weave version

weave attach        [ADDRESS...] [--without-dns] [--no-multicast-route] [--rewrite-hosts [--add-host NAME:IP]...]
                    [--allow-address ADDRESS[/BITS]]... [--router] CONTAINER
weave detach        [ADDRESS...] CONTAINER
weave expose        [ADDRESS...] [-h NAME] [--without-masquerade]
weave hide          [ADDRESS...]

weave connect       [--replace] [PEER...]
weave forget        PEER...
weave rmpeer        PEER...
weave prime

weave dns-add       [IP...] CONTAINER [-h NAME] | IP... -h NAME
weave dns-remove    [IP...] CONTAINER [-h NAME] | IP... -h NAME
weave dns-lookup    NAME
weave dns-args

weave env           [--restore]
weave config
weave setup-cni
weave bridge-type
weave docker-bridge-ip

PEER is host[:port]. ADDRESS is IP/LENGTH, net:CIDR or net:default. CONTAINER is a name, an ID, or a network namespace.
`

// Run runs the command and returns its exit code.
func (c *Command) Run(ctx context.Context, args []string) int {
	if len(args) > 0 && args[0] == "--local" {
		c.local, args = true, args[1:]
	}
	err := errUsage
	switch {
	case len(args) == 0:
	case args[0] == "help", args[0] == "--help", len(args) == 2 && args[1] == "--help":
		fmt.Fprint(c.Err, usage)
		return 0
	case slices.Contains(removed, args[0]):
		err = failure{exitFailure, fmt.Sprintf("The 'weave %s' command has been removed as of Weave Net version 2.0\n"+
			"'weave launch' starts the daemon; containers join it by 'weave attach' or through Docker", args[0])}
	case commands[args[0]] == nil:
		fmt.Fprintf(c.Err, "Unknown weave command '%s'\n", args[0])
	case os.Geteuid() != 0 && args[0] != "version":
		err = failure{exitFailure, "weave must be run as 'root' when run locally"}
	default:
		c.findDaemon(ctx)
		err = commands[args[0]](c, ctx, args[1:])
	}
	return c.explain(ctx, err)
}

// findTimeout limits the search for the daemon, so that "weave stop" works even if the daemon hangs.
const findTimeout = 3 * time.Second

// findDaemon switches from Weave Net's TCP port to the control socket, because the port lacks the
// daemon's own API. The command stays on the port if it finds no socket, as with Weave Net itself.
func (c *Command) findDaemon(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()

	listens := func(path string) bool {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
		return err == nil && conn.Close() == nil
	}

	// The socket comes first, because any user can listen on a port that the daemon has left free.
	if c.getenv("WEAVE_HTTP_ADDR") == "" && listens(c.socket()) {
		c.useControlSocket(c.socket())
		return
	}
	if path := c.Client.ControlSocket(ctx); path != "" && listens(path) {
		c.useControlSocket(path)
	}
}

func (c *Command) useControlSocket(path string) {
	c.Client = api.NewClient(path)
	c.Client.PreferWeaveNet = true
}

// explain prints an error, and returns the exit code for it.
func (c *Command) explain(ctx context.Context, err error) int {
	var f failure
	var refused *api.Error
	code, text := exitFailure, ""
	switch {
	case err == nil:
		return 0
	case errors.Is(err, errUsage):
		fmt.Fprint(c.Err, usage)
		return exitFailure
	case errors.As(err, &f):
		code, text = f.code, f.text
	case notFound(err):
		return exitNoService
	case errors.As(err, &refused):
		text = refused.Text
	case errors.Is(err, api.ErrNoDaemon):
		code, text = exitNoDaemon, c.absence(ctx, err)
	default:
		text = err.Error()
	}
	if text != "" {
		fmt.Fprintln(c.Err, text)
	}
	return code
}

// absence tells why no daemon answers.
func (c *Command) absence(ctx context.Context, err error) string {
	switch st := c.Service.State(ctx); {
	case !st.Exists:
		return c.Service.Name + " container is not present. Have you launched it?"
	case !st.Running:
		return c.Service.Name + " container is not running."
	case st.PID == 0:
		return c.Service.Name + " container is restarting.\n'weave daemon log' shows why."
	}
	return err.Error()
}

// options are the options of a command: those with a value and those without.
type options struct {
	flags  []string
	values []string
}

// parse returns the values of the options, by name, and the other arguments. It fails for unknown options.
func (o options) parse(args []string) (given map[string][]string, rest []string, err error) {
	given = map[string][]string{}
	for i := 0; i < len(args); i++ {
		name, value, assigned := strings.Cut(args[i], "=")
		switch {
		case !strings.HasPrefix(name, "-"):
			rest = append(rest, args[i])
		case slices.Contains(o.flags, name) && !assigned:
			given[name] = append(given[name], "")
		case slices.Contains(o.values, name) && assigned:
			given[name] = append(given[name], value)
		case slices.Contains(o.values, name) && i+1 < len(args):
			i++
			given[name] = append(given[name], args[i])
		default:
			return nil, nil, errUsage
		}
	}
	return given, rest, nil
}
