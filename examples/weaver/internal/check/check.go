// Package check looks for anything that could keep a host from working in the network. It works
// both before the daemon is started and while it runs, and it leaves the host as it was, except that
// the kernel may load modules on demand.
// A running daemon sends test packets from temporary containers.
package check

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Config describes the daemon to check for. Its fields correspond to the flags of `weaver launch`.
type Config struct {
	Client       *api.Client // connects to this host's daemon, which need not be running
	Host         netip.Addr  // address to listen on for peers; zero means all
	Port         uint16
	Bridge       string
	Range        netip.Prefix // IPv4 address range; zero disables allocation
	Range6       netip.Prefix // IPv6 address range; zero if there is none, or if it is not known yet
	AllowOverlap bool         // the ranges may overlap with a route of the host
	DBPrefix     string       // prefix of the daemon's files; empty if it stores nothing
	DNSListen    string       // address of the DNS server, "bridges", or ":53" for the default; empty if it is disabled
	ResolvConf   string       // file that lists the upstream name servers; may be empty
	Peers        []string     // peers to connect to, each host or host:port

	// These settings make the check fail if the kernel cannot support them.
	Mode            string // as in --mode; empty if the daemon chooses
	Masquerade      bool   // the host joins the overlay and masquerades its traffic
	SpoofGuard      bool
	NetworkPolicies bool
	FlowRecords     bool

	// Protection describes the encryption that the daemon would have. If it is nil, protection is
	// checked only while a daemon runs.
	Protection *Protection

	// Timeout limits the time for all checks. Zero means ten seconds, which is also the minimum.
	// Checks that it cuts short are [Result.Inconclusive].
	Timeout time.Duration

	running bool     // the settings are those of a running daemon
	targets []string // peers of the running daemon
}

// Result is one finding of a check.
type Result struct {
	Check string `json:"check"`
	State State  `json:"state"`
	Text  string `json:"text"`
	// Fix is a shell command that resolves the problem when root runs it on this host, if one is known.
	Fix string `json:"fix,omitempty"`
	// Inconclusive is set if the check got no response in time, and cannot tell whether anything is
	// broken. Such a result is a warning, unless this host's daemon did not respond at all.
	Inconclusive bool `json:"inconclusive,omitempty"`
	// Note is set if the state is OK only because there was nothing to verify, or no way to verify it,
	// or because the missing feature is not in use.
	Note bool `json:"note,omitempty"`
	// Detail is background that is too long for Text.
	Detail string `json:"detail,omitempty"`
	// Code and Remedy are set for the problems that the daemon lists; see [problem.Problem]. Remedy is also
	// set if the kernel lacks something.
	Code   problem.Code `json:"code,omitempty"`
	Remedy string       `json:"remedy,omitempty"`
}

// State is the severity of a [Result].
type State string

// A failure keeps the host or its containers from working. A warning means that the host is slower
// than it could be, or that something will cause trouble later.
const (
	OK      State = "ok"
	Warning State = "warning"
	Failed  State = "failed"
)

const (
	minTimeout = 10 * time.Second
	// exitTime is the part of the timeout that is left for starting the program and ending the checks.
	exitTime = time.Second
)

// Run runs all checks concurrently and returns their results in a fixed order. It returns within
// c.Timeout.
func Run(ctx context.Context, c Config) []Result {
	c.Timeout = max(c.Timeout, minTimeout)
	ctx, cancel := context.WithTimeout(ctx, c.Timeout-exitTime)
	defer cancel()
	checks := []func(context.Context, *Config) []Result{checkKernel, checkFiles, checkPorts, checkBridge, checkRange, checkUnderlay, checkFirewall, checkResolver, checkPeers, checkProtection}
	report, err := queryReport(ctx, &c)
	running := note("daemon", "not running")
	if err != nil && !errors.Is(err, api.ErrNoDaemon) {
		running = Result{Check: "daemon", State: Failed, Text: "cannot query the daemon: " + err.Error()}
		if ctx.Err() != nil { // still a failure, because nothing was checked and the daemon may hang
			running = c.inconclusive("daemon", "anything about the daemon, because it does not respond")
			running.State = Failed
		}
		// The other checks depend on the daemon's settings, or on whether its ports should be free.
		return append([]Result{running}, checkKernelUse(ctx, api.Report{})...)
	}
	if err == nil {
		running.Note, running.Text = false, fmt.Sprintf("version %s, running since %s", report.Version, report.Started.Format(time.DateTime))
		c.adopt(report)
		// A stall can cause several kinds of problems in a report, so most checks wait for the links
		// to settle. The checks that send packets start at once, because they need the time.
		tested := make(chan struct{})
		settled := sync.OnceValue(func() observation { return observe(ctx, &c, report, tested) })
		now := func(check func(context.Context, *Config, api.Report) []Result) func(context.Context, *Config) []Result {
			return func(ctx context.Context, c *Config) []Result { return check(ctx, c, report) }
		}
		later := func(check func(context.Context, *Config, api.Report) []Result) func(context.Context, *Config) []Result {
			return func(ctx context.Context, c *Config) []Result { return check(ctx, c, settled().Report) }
		}
		// The survey and the test containers make the kernel load the same modules, and the second of two
		// simultaneous requests can fail.
		kernel := sync.OnceValue(func() []Result { return checkKernelUse(ctx, report) })
		checks = []func(context.Context, *Config) []Result{
			func(context.Context, *Config) []Result { return kernel() },
			checkUnderlay, checkManagers, checkResolver, checkPeers, later(checkProtectionUse),
			later(checkReport), now(checkUpstreams), later(checkRing), later(checkRoutes),
			func(ctx context.Context, c *Config) []Result { return checkLinks(ctx, c, settled()) },
			func(ctx context.Context, c *Config) []Result {
				defer close(tested)
				kernel()
				return checkTraffic(ctx, c, report)
			},
			func(_ context.Context, c *Config) []Result { return checkPeerPorts(c, settled()) },
			func(_ context.Context, c *Config) []Result { return checkESP(c, report, settled) },
			func(ctx context.Context, _ *Config) []Result { return checkOffloads(ctx, report, settled) },
			now(checkOverrides), later(checkNAT), now(checkNeighbours), now(checkWeaveNetMTU),
		}
	}
	results := make([][]Result, len(checks))
	var wg sync.WaitGroup
	for i, check := range checks {
		wg.Go(func() { results[i] = check(ctx, &c) })
	}
	wg.Wait()
	list := []Result{running}
	known := map[string]bool{}
	for _, r := range slices.Concat(results...) {
		if r.State == OK || !known[r.Text] { // the daemon has found some of the problems, too
			list = append(list, r)
		}
		known[r.Text] = true
	}
	return list
}

// adopt takes the configuration of the running daemon.
func (c *Config) adopt(r api.Report) {
	c.Protection = &Protection{Password: r.Router.Encryption, Gaps: r.Gaps}
	c.running, c.Port, c.Bridge = true, r.Router.Listen.Port(), r.Bridge.Name
	c.DNSListen, c.ResolvConf = "", "" // the servers are in the report
	c.Range, c.Range6, c.targets = netip.Prefix{}, netip.Prefix{}, r.Targets
	if r.IPv6 != nil {
		c.Range6 = r.IPv6.Range
	}
	if r.IPAM != nil {
		c.Range, _ = netip.ParsePrefix(r.IPAM.Range) // an invalid range disables the checks that need it
	}
}

// ranges returns the valid address ranges.
func (c *Config) ranges() []netip.Prefix {
	return slices.DeleteFunc([]netip.Prefix{c.Range, c.Range6}, func(r netip.Prefix) bool { return !r.IsValid() })
}

// inconclusive returns the result of a check that ran out of time.
func (c *Config) inconclusive(check, question string) Result {
	return Result{Check: check, State: Warning, Inconclusive: true, Text: fmt.Sprintf(
		"could not tell within %v %s; a host may be overloaded, so check again with a longer --timeout", c.Timeout, question)}
}

// note returns the result of a check that had nothing to verify.
func note(check, text string) Result { return Result{Check: check, State: OK, Note: true, Text: text} }

// command matches a command in the text of a problem.
var command = regexp.MustCompile("`([^`]+)`")

// commandsIn joins the commands in the text of a problem.
func commandsIn(text string) string {
	var commands []string
	for _, match := range command.FindAllStringSubmatch(text, -1) {
		commands = append(commands, match[1])
	}
	return strings.Join(commands, " && ")
}

// Worst returns the most serious state of the results.
func Worst(list []Result) State {
	worst := OK
	for _, r := range list {
		if r.State == Failed || r.State == Warning && worst == OK {
			worst = r.State
		}
	}
	return worst
}
