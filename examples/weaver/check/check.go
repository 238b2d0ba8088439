// Package check looks for whatever may prevent a host from working in the network, before and after weaver is installed. It changes
// nothing.
package check

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// Config says what to check. The zero value of a field means what `weaver launch` does by default.
type Config struct {
	Client       *api.Client // for the daemon of this host, which need not run
	Host         netip.Addr  // to listen on for peers; zero: all
	Port         uint16
	Bridge       string
	Range        netip.Prefix // zero: none
	AllowOverlap bool         // of Range with a route of the host
	DBPrefix     string       // prefix of the daemon's files; empty: it stores nothing
	DNSListen    string       // empty: no DNS server
	ResolvConf   string       // empty: none
	Peers        []string     // to connect to, each host or host:port

	// Protection describes the encryption that the daemon would have. If it is nil, protection is
	// checked only while a daemon runs.
	Protection *Protection
}

// Result is one line of the answer.
type Result struct {
	Check string `json:"check"`
	State State  `json:"state"`
	Text  string `json:"text"`
	// Fix is a command that helps, if there is one.
	Fix string `json:"fix,omitempty"`
}

// State says how serious a result is.
type State string

// States. Something that failed prevents the host, or its containers, from working. A warning makes it slower, or will matter later.
const (
	OK      State = "ok"
	Warning State = "warning"
	Failed  State = "failed"
)

// limit is the time for all checks.
const limit = 8 * time.Second

// Run runs all checks at the same time, and returns their results in a fixed order. It takes ten seconds at most.
func Run(ctx context.Context, c Config) []Result {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	checks := []func(context.Context, *Config) []Result{checkKernel, checkFiles, checkPorts, checkBridge, checkRange, checkFirewall, checkResolver, checkPeers, checkProtection}
	asked, cancelAsked := context.WithTimeout(ctx, limit/2)
	defer cancelAsked()
	report, err := c.Client.Report(asked)
	running := Result{Check: "daemon", State: OK, Text: "not running"}
	if err != nil && !errors.Is(err, api.ErrNoDaemon) {
		return []Result{{Check: "daemon", State: Failed, Text: "cannot query the daemon: " + err.Error()}}
	}
	if err == nil {
		running.Text = fmt.Sprintf("version %s, running since %s", report.Version, report.Started.Format(time.DateTime))
		c.adopt(report)
		checks = []func(context.Context, *Config) []Result{checkKernel, checkFirewall, checkResolver, checkPeers, checkProtection}
		for _, check := range []func(context.Context, *Config, api.Report) []Result{checkReport, checkRing, checkLinks, checkNeighbours} {
			checks = append(checks, func(ctx context.Context, c *Config) []Result { return check(ctx, c, report) })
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
	c.Port, c.Bridge = r.Router.Listen.Port(), r.Bridge.Name
	c.DNSListen, c.ResolvConf = "", "" // the servers are in the report
}

// command matches a command in the text of a problem.
var command = regexp.MustCompile("`([^`]+)`")

// problem returns a result for a text that may contain commands.
func problem(check string, state State, text string) Result {
	r := Result{Check: check, State: state, Text: text}
	var commands []string
	for _, match := range command.FindAllStringSubmatch(text, -1) {
		commands = append(commands, match[1])
	}
	r.Fix = strings.Join(commands, " && ")
	return r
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

// Write writes the results as text.
func Write(out io.Writer, list []Result) error {
	for _, r := range escape.Strings(list) {
		if _, err := fmt.Fprintf(out, "%-8s %-10s %s\n", r.State, r.Check, r.Text); err != nil {
			return err
		}
		if r.Fix != "" && r.State != OK {
			if _, err := fmt.Fprintf(out, "%19s -> %s\n", "", r.Fix); err != nil {
				return err
			}
		}
	}
	return nil
}
