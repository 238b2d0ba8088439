package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/internal/format/input"
)

func newTrace() *cobra.Command {
	var r trace.Request
	cmd := &cobra.Command{
		Use:   "trace FROM TO[:PORT] [icmp|tcp/PORT|udp/PORT]",
		Short: "Follow a packet between two containers",
		Long: `Send a probe from one container to another, on any hosts, and show where it goes. If it is dropped,
trace says where and why. The exit status is 1 unless the packet is known to have arrived.

` + containerHelp,
		Example: `  weaver trace web db:5432
  weaver trace --live web db udp/53
  weaver trace --size 1376 web db`,
		Args: cobra.RangeArgs(2, 3),
	}
	cmd.Flags().BoolVar(&r.Live, "live", false, "follow the next real packet between the containers instead of sending a probe")
	cmd.Flags().DurationVar(&r.Wait, "wait", 30*time.Second, "how long --live waits for a packet")
	cmd.Flags().IntVar(&r.Size, "size", 0, "size of the ICMP probe in bytes; it is sent with fragmentation disabled (default: small)")
	cmd.Flags().BoolVarP(&r.IPv6, "ipv6", "6", false, "use the containers' IPv6 addresses")
	asJSON := cmd.Flags().Bool("json", false, "print the result as JSON")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) (err error) {
		if r.To, r.Protocol, err = parseDestination(args[1], strings.Join(args[2:], "")); err != nil {
			return err
		}
		r.From, r.To = containerRef(ctx, args[0]), containerRef(ctx, r.To)
		client.Waiting = nil // a trace takes seconds
		var result trace.Result
		if err := client.Call(ctx, http.MethodPost, "/trace", r, &result); err != nil {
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
	})
}

// withPort matches HOST:PORT[/PROTOCOL]. An IPv6 address needs brackets, so "fd00::80" has no port.
var withPort = regexp.MustCompile(`^(?:\[(.+)\]|([^:]+)):(\d+)(?:/(\w+))?$`)

// parseDestination parses the arguments that follow the source of a trace. The protocol may be empty.
func parseDestination(to, protocol string) (string, trace.Protocol, error) {
	if m := withPort.FindStringSubmatch(input.Trim(to)); m != nil {
		if strings.ContainsAny(protocol, "0123456789") || protocol != "" && m[4] != "" {
			return "", trace.Protocol{}, fmt.Errorf("%q already has a port; omit %q", to, protocol)
		}
		to, protocol = m[1]+m[2], cmp.Or(m[4], protocol, "tcp")+"/"+m[3]
	}
	p, err := trace.ParseProtocol(protocol)
	return to, p, err
}
