package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	getState = "kubectl get namespaces,pods,networkpolicies,services,nodes -A -o json"
	maxState = 128 << 20 // as in package kube
)

func newPolicy() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "policy",
		Short: "Debug, measure and suggest Kubernetes network policies",
		Args:  cobra.NoArgs,
	}
	cmd.AddCommand(newPolicyExplain(), newPolicyWatch(), newPolicyStats(), newPolicySuggest())
	return cmd
}

func newPolicyExplain() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "explain POD POD:PORT[/PROTOCOL]",
		Short: "Show which rule allows or denies a connection",
		Long: `Show which network policy rule allows or denies a connection. Each POD is NAMESPACE/NAME or an
address. The address of a Service stands for all its backends. If the cluster has the CRD of
ClusterNetworkPolicy, add clusternetworkpolicies to the kinds that kubectl prints.`,
		Example: `  kubectl get namespaces,pods,networkpolicies,services,nodes -A -o json > cluster.json
  weaver policy explain --state cluster.json shop/web shop/db:5432
  weaver policy explain --state cluster.json 192.0.2.7 shop/web:http`,
		Args: cobra.ExactArgs(2),
	}
	file := cmd.Flags().String("state", "-", "file with the output of '"+getState+"'; - for standard input")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cluster, err := readCluster(cmd, *file)
		if err != nil {
			return err
		}
		c, err := cluster.State.ParseConnection(input.Trim(args[0]), input.Trim(args[1]))
		if err != nil {
			return err
		}
		text, err := cluster.Explain(c)
		if err != nil {
			return err
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	}
	return cmd
}

// readCluster reads the objects of a cluster, and prints what is wrong with its policies.
func readCluster(cmd *cobra.Command, file string) (*kube.Cluster, error) {
	in, name := cmd.InOrStdin(), "standard input"
	if file = input.Trim(file); file != "-" {
		text, err := textfile.Read(file, maxState)
		if err != nil {
			return nil, fmt.Errorf("--state: %w", err)
		}
		in, name = bytes.NewReader(text), "--state: "+file
	} else if info, err := os.Stdin.Stat(); err == nil && in == os.Stdin && info.Mode()&os.ModeCharDevice != 0 {
		return nil, fmt.Errorf("no cluster state on standard input; pipe in the output of `%s`", getState)
	}
	cluster, err := kube.ReadCluster(in)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for name, list := range cluster.Problems {
		for _, text := range list {
			fmt.Fprintf(cmd.ErrOrStderr(), "weaver: policy %s: %s\n", escape.Line(name.String()), escape.Line(text))
		}
	}
	return cluster, nil
}

// listedDenial is a line of "policy watch --json".
type listedDenial struct {
	Time        time.Time  `json:"time"`
	Source      netip.Addr `json:"source"`
	Destination netip.Addr `json:"destination"`
	Protocol    uint8      `json:"protocol"`
	Port        uint16     `json:"port,omitempty"`
	Direction   string     `json:"direction"`
	Text        string     `json:"text"`
}

func newPolicyWatch() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "watch",
		Short:   "Print the connections that policies deny on this host",
		Example: "  weaver policy watch --state cluster.json",
		Args:    cobra.NoArgs,
	}
	file := cmd.Flags().String("state", "", "file with the output of '"+getState+"'; adds the reason to each line")
	asJSON := cmd.Flags().Bool("json", false, "print one JSON object per line")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var state *policy.State
		if *file != "" {
			cluster, err := readCluster(cmd, *file)
			if err != nil {
				return err
			}
			state = cluster.State
		}
		log, err := lists.OpenLog(lists.Config{})
		if err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(cmd.Context())
		defer cancel()
		context.AfterFunc(ctx, func() { _ = log.Close() }) // ends Read
		for {
			d, err := log.Read()
			if ctx.Err() != nil {
				return nil
			}
			if err != nil {
				return errors.Join(errors.New("reading the log of denied connections"), err)
			}
			text := fmt.Sprintf("%s (%s)", enforce.Summary(d), d.Direction)
			if state != nil {
				text = enforce.Denied{Denial: d, Decision: policy.Decide(state, policy.ConnectionOf(d.Connection))}.String()
			}
			if *asJSON {
				err = json.NewEncoder(cmd.OutOrStdout()).Encode(listedDenial{
					time.Now(), d.Source, d.Destination, uint8(d.Protocol), d.Port, d.Direction.String(), text,
				})
			} else {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), time.Now().Format(time.RFC3339), escape.Line(text))
			}
			if err != nil {
				return err
			}
		}
	}
	return cmd
}
