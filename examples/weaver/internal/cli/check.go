package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func newCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [PEER...]",
		Short: "Look for problems on this host",
		Long: `Look for anything that could keep this host from working: the kernel, ports, files, routes, firewalls,
name servers, peers and links. A running daemon sends test packets from temporary containers. The check
leaves the host as it was, apart from loading kernel modules, and ends within --timeout.
The exit status is 1 if any check fails.
If the check warns that it "could not tell" in time, a host may be overloaded; raise --timeout.

The command checks the settings of the running daemon, or else those of the installed service. Before the
first start, pass the same flags and peers as to "weaver launch"; the password is then tried on the peers.`,
		Example: `  weaver check
  weaver check --ipalloc-range 10.48.0.0/16 host2 host3`,
	}
	f := addLaunchFlags(cmd.Flags())
	f.VisitAll(func(flag *pflag.Flag) { flag.Hidden = flag.Name != "http-addr" }) // launch documents them
	asJSON := cmd.Flags().Bool("json", false, "print the results as JSON")
	const minTimeout = 10 * time.Second
	timeout := cmd.Flags().Duration("timeout", minTimeout, "how long to wait for slow hosts; at least 10s")

	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		if *timeout < minTimeout {
			return fmt.Errorf("--timeout %v: the tests need at least %v", *timeout, minTimeout)
		}
		results, err := runChecks(cmd, f, peers, *timeout)
		if err != nil {
			return err
		}

		if *asJSON {
			err = json.NewEncoder(cmd.OutOrStdout()).Encode(results)
		} else {
			err = check.Write(cmd.OutOrStdout(), results)
		}
		if err == nil && check.Worst(results) == check.Failed {
			return exitCode(1)
		}
		return err
	}
	addConfigFlag(cmd, configOfLaunch)

	return cmd
}

// runChecks checks the host for the settings on the command line. Without flags, it takes the settings
// of the service, if that is installed.
func runChecks(cmd *cobra.Command, f *launchFlags, peers []string, timeout time.Duration) ([]check.Result, error) {
	ctx := cmd.Context()
	given, err := givenOptions(f.FlagSet, peers)
	if err != nil {
		return nil, err
	}
	hasFlags := len(given.Flags) > 0

	d, err := f.config(peers)
	if err != nil {
		return nil, err
	}

	service, found := inspectService(cmd)
	if hasFlags || !found || service.config.overridden {
		return check.Run(ctx, checkConfig(d, timeout)), nil
	}
	if service.unread != nil {
		return nil, fmt.Errorf("read the settings of the service: %w", service.unread)
	}

	extraPeers := d.Peers
	d = service.config.daemon
	d.HTTPAddr = cmp.Or(d.HTTPAddr, api.DefaultSocket)

	var results []check.Result
	if d.IsRunning() {
		d.Peers = extraPeers // the daemon's own peers are checked through its report
		results = serviceResults(service.problems()...)
	} else {
		d.Peers = append(d.Peers, extraPeers...)
		results = serviceResults(service.whyDown(ctx))

		// The other checks would judge settings that the user did not mean, such as a missing password.
		if service.config.invalid != nil {
			return results, nil
		}
	}

	return append(results, check.Run(ctx, checkConfig(d, timeout))...), nil
}

func serviceResults(list ...problem.Problem) (results []check.Result) {
	for _, p := range list {
		r := check.Result{Check: "service", State: check.Failed, Text: status.OneLine(p.Text), Code: p.Code, Remedy: p.Remedy}
		if p.Warning {
			r.State = check.Warning
		}
		results = append(results, r)
	}
	return results
}

// checkConfig describes a daemon to package check.
func checkConfig(d launch.Config, timeout time.Duration) check.Config {
	policies := d.Kubernetes.File
	if policies != "" {
		if _, _, err := kube.ReadFile(policies); err != nil {
			d.Gaps = append(d.Gaps, api.ProtectionGap{Text: "network policies would not be loaded: " + err.Error(), Mistake: true})
		}
	}

	d, refusal := d.Secure()
	if refusal == nil { // a lab needs no password, but must not lose one either
		refusal = security.CheckPrevious(d.Config)
	}
	if refusal != nil {
		d.Gaps = append(d.Gaps, api.ProtectionGap{Text: refusal.Error(), Mistake: true})
	} else {
		d.Gaps = append(d.Gaps, d.WeakPasswords()...)
	}

	allow := d.AllowOverlap || d.HasStore() // a host that has used the range starts in spite of a new route
	c := check.Config{
		Client: api.NewClient(cmp.Or(d.HTTPAddr, api.DefaultSocket)), Host: d.Host, Port: d.Port, Bridge: d.Bridge,
		Range: d.Range, Range6: d.Range6, AllowOverlap: allow, DBPrefix: d.DBPrefix, ResolvConf: d.ResolvConf, Peers: d.Peers,
		Protection: &check.Protection{Password: len(d.Password) > 0, Gaps: d.Gaps}, Timeout: timeout,

		Mode:            string(d.Mode),
		Masquerade:      d.Expose && !d.NoMasquerade,
		SpoofGuard:      d.SpoofGuard,
		NetworkPolicies: policies != "",
		FlowRecords:     d.Flows.Enabled(),
	}

	c.Protection.Passwords, c.Protection.MinSecurity = d.Passwords(), d.MinSecurity
	if !d.NoDNS {
		c.DNSListen = cmp.Or(d.DNSListen, ":53")
	}
	return c
}
