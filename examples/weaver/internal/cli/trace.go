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
		Short: "Follow a packet between two containers",
		Long: `Send a probe from one container to another, on any hosts, and show where it goes. If it is dropped,
trace says where and why. The exit status is 1 unless the packet is known to have arrived.

FROM and TO are DNS names, container IDs, NAMESPACE/POD, or addresses on the overlay network.`,
		Example: `  weaver trace web db tcp/5432
  weaver trace --live web db tcp/5432
  weaver trace --size 1376 web db`,
		Args: cobra.RangeArgs(2, 3),
	}
	socket := addSocketFlag(cmd)
	cmd.Flags().BoolVar(&r.Live, "live", false, "follow the next real packet between the containers instead of sending a probe")
	cmd.Flags().DurationVar(&r.Wait, "wait", 30*time.Second, "how long --live waits for a packet")
	cmd.Flags().IntVar(&r.Size, "size", 0, "size of the ICMP probe in bytes; it is sent with fragmentation disabled (default: small)")
	cmd.Flags().BoolVarP(&r.IPv6, "ipv6", "6", false, "use the containers' IPv6 addresses")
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
