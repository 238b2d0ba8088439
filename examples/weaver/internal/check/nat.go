package check

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/sleeve"
)

// checkNAT reports the type of NAT in front of this host, the port mapping, and the peers whose traffic is
// relayed. None of that is a failure, because relays keep the network working.
func checkNAT(_ context.Context, c *Config, r api.Report) (list []Result) {
	mapped := r.PortMapping != nil && r.PortMapping.External.IsValid()
	if r.NAT != nil {
		list = append(list, natType(c, *r.NAT, mapped))
	}
	switch m := r.PortMapping; {
	case !mapped: // checkReport reports a mapping that has failed
	case !r.Router.Encryption:
		list = append(list, Result{Check: "nat", State: Warning, Text: fmt.Sprintf("%s is mapped to this host, but the network has no password", m.External)})
	default:
		list = append(list, Result{Check: "nat", State: OK, Text: fmt.Sprintf("%s maps %s to this host with %s", m.Gateway, m.External, m.Protocol)})
	}
	for _, p := range paths.Of(r) {
		if p.Session && !p.Connected && p.Kind == paths.Relayed && !p.Costlier() {
			list = append(list, Result{Check: "nat", State: OK, Text: fmt.Sprintf("traffic to %s is %s: %s", p.Host(), p, p.Reason)})
		}
	}
	return list
}

func natType(c *Config, nat sleeve.NATStatus, mapped bool) Result {
	result := Result{Check: "nat", State: OK}
	switch nat.Type {
	case "none":
		result.Text = fmt.Sprintf("no NAT: peers see this host at its own address, %s", nat.External)
	case "cone":
		result.Text = fmt.Sprintf("cone NAT: peers see this host at %s, so hole punching works", nat.External)
	case "symmetric":
		result.Text = fmt.Sprintf("symmetric NAT: each peer sees this host at another port of %s", nat.External.Addr())
		if !mapped {
			result.State = Warning
			result.Text += "; direct paths take longer to find, and peers behind another symmetric NAT stay relayed"
			result.Text += fmt.Sprintf("; use weaver launch --port-mapping, or forward UDP port %d on the router", c.Port)
		}
	default:
		result.Text = fmt.Sprintf("NAT of unknown type: one peer sees this host at %s; it takes a second peer outside the NAT to tell cone from symmetric", nat.External)
	}
	return result
}
