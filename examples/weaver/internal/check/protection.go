package check

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/mesh"
)

// Protection describes how well a daemon is protected.
type Protection struct {
	Password bool // a password is set
	Gaps     []api.ProtectionGap
	// Passwords and MinSecurity are as in [mesh.Config]. The check tries them on [Config.Peers]. If Password
	// is true and Passwords is empty, it only tests whether the peers accept connections.
	Passwords   [][]byte
	MinSecurity mesh.Security
}

// checkProtection examines the settings of a daemon that is not running. checkPeers compares the password.
func checkProtection(ctx context.Context, c *Config) []Result {
	return checkProtectionUse(ctx, c, api.Report{})
}

// checkProtectionUse also examines the connections of a running daemon. It fails only for certain mistakes,
// because a cluster on a trusted network may be unencrypted on purpose.
func checkProtectionUse(_ context.Context, c *Config, r api.Report) (list []Result) {
	p := c.Protection
	if p == nil {
		return nil
	}
	for _, gap := range problems.OfGaps(p.Gaps) {
		list = append(list, resultOf(gap))
	}
	if len(list) > 0 {
		return list
	}
	all, encrypted := len(r.Router.Connections), 0
	for _, conn := range r.Router.Connections {
		if conn.Encrypted {
			encrypted++
		}
	}
	result := Result{Check: "security", State: OK}
	switch {
	case !p.Password:
		result.State, result.Text = Warning, "no password is set, so traffic is unencrypted and any host can join"
		result.Remedy = "launch all hosts with the same --password-file, unless their network is trusted"
	case all == 0 && len(c.Peers) > 0 && len(p.Passwords) > 0:
		return nil
	case all == 0:
		result.Note, result.Text = true, "a password is set, but it has not been compared with the password of any peer"
	case encrypted < all:
		result.Text = fmt.Sprintf("peers are authenticated; traffic to %d of %d is unencrypted, because of --trusted-subnets", all-encrypted, all)
	default:
		result.Text = "peers are authenticated, and encryption is enabled"
	}
	return []Result{result}
}
