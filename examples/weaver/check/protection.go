package check

import (
	"context"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Protection describes how well a daemon is protected.
type Protection struct {
	Password bool // a password is set
	Gaps     []api.ProtectionGap
}

// checkProtection fails only for certain mistakes, because a cluster on a trusted network may be
// unencrypted on purpose.
func checkProtection(_ context.Context, c *Config) (list []Result) {
	p := c.Protection
	if p == nil {
		return nil
	}
	for _, gap := range p.Gaps {
		state := Warning
		if gap.Mistake {
			state = Failed
		}
		list = append(list, Result{Check: "security", State: state, Text: gap.Text})
	}
	switch {
	case len(list) > 0:
		return list
	case p.Password:
		return []Result{{Check: "security", State: OK, Text: "peers are authenticated, and encryption is enabled"}}
	}
	return []Result{{Check: "security", State: Warning, Text: "no password is set, so traffic is unencrypted and any host can join"}}
}
