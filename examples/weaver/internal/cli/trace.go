package cli

import (
	"encoding/json"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/trace"
)

func newTrace() *cobra.Command {
	var r trace.Request
	cmd := &cobra.Command{
		Use:   "trace FROM TO [icmp|tcp/PORT|udp/PORT]",
		Short: "Follow a packet from one container to another, on any hosts, and say where and why it is dropped",
		Long: "Follow a packet from one container to another, on any hosts, and say where and why it is dropped.\n" +
			"FROM and TO are DNS names, IDs or addresses of containers, NAMESPACE/POD, or addresses of hosts on the overlay.",
		Example: "  weaver trace web db tcp/5432\n  weaver trace --live web db tcp/5432",
		Args:    cobra.RangeArgs(2, 3),
	}
	socket := addSocketFlag(cmd)
	cmd.Flags().BoolVar(&r.Live, "live", false, "send no probe, but follow the next packet of that protocol between the containers")
	cmd.Flags().DurationVar(&r.Wait, "wait", 30*time.Second, "with --live, how long to wait for it")
	cmd.Flags().IntVar(&r.Size, "size", 0, "length of an ICMP probe in bytes, which is not fragmented (default: a small one)")
	asJSON := cmd.Flags().Bool("json", false, "print the result as JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if r.From, r.To = containerID(cmd.Context(), args[0]), containerID(cmd.Context(), args[1]); len(args) > 2 {
			r.Protocol, err = trace.ParseProtocol(args[2])
		} else {
			r.Protocol, err = trace.ParseProtocol("")
		}
		if err != nil {
			return err
		}
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		client.Waiting = nil // a trace takes seconds
		var result trace.Result
		if err := client.Call(cmd.Context(), http.MethodPost, "/trace", r, &result); err != nil {
			return err
		}
		if *asJSON {
			err = json.NewEncoder(cmd.OutOrStdout()).Encode(result)
		} else {
			err = result.Write(cmd.OutOrStdout())
		}
		if err == nil && !result.Arrived {
			return exitCode(1)
		}
		return err
	}
	return cmd
}
