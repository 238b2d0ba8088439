package cli

import (
	"cmp"
	"encoding/json"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/check"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
)

func newCheck() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [PEER...]",
		Short: "Find what may prevent this host from working, before and after weaver is installed",
		Long: "Find what may prevent this host from working, before and after weaver is installed. It changes nothing, and takes ten seconds at most.\n" +
			"Give it the flags that `weaver launch` gets; if the daemon runs, its settings count. PEER is host or host:port. The exit code is 1 if a check failed.",
	}
	var f launch.Flags
	f.Register(cmd.Flags())
	asJSON := cmd.Flags().Bool("json", false, "print the results as JSON")
	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		d, err := f.Config(version, peers)
		if err != nil {
			return err
		}
		allow := d.AllowOverlap || d.HasStore() // a host that has used the range starts in spite of a new route
		c := check.Config{
			Client: api.NewClient(cmp.Or(d.HTTPAddr, api.DefaultSocket)), Host: d.Host, Port: d.Port, Bridge: d.Bridge,
			Range: d.Range, AllowOverlap: allow, DBPrefix: d.DBPrefix, ResolvConf: d.ResolvConf, Peers: d.Peers,
			Protection: &check.Protection{Password: len(d.Password) > 0, Gaps: d.Gaps},
		}
		if !d.NoDNS {
			c.DNSListen = d.DNSListen
		}
		results := check.Run(cmd.Context(), c)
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
	return cmd
}
