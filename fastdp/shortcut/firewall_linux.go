package shortcut

import (
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
)

// firewall finds out what netfilter would do with tunnel packets. It is valid until the rules change.
type firewall struct {
	rules      func(ruleset.Tunnel) error
	translated map[ruleset.Flow]bool // nil until it is needed
	read       time.Time             // when translated was read
}

func newFirewall(rules *ruleset.Ruleset) *firewall {
	return &firewall{rules: memoize(rules.CheckTunnel)}
}

// check returns nil if netfilter would accept the packets of a tunnel unchanged.
func (f *firewall) check(t ruleset.Tunnel) error {
	// The shortcut pauses after each change of the rules until all tunnels are checked. One proof for
	// many peers keeps that pause short if a program such as fail2ban maintains thousands of rules.
	if f.rules(t.Widen()) != nil {
		if err := f.rules(t); err != nil {
			return err
		}
	}
	// These rules do not translate the tunnel's packets, so entries of earlier rules can only expire.
	if f.translated == nil || f.translated[t.Flow] && time.Since(f.read) > routeLifetime {
		flows, err := ruleset.TranslatedFlows()
		if err != nil {
			return fmt.Errorf("list conntrack entries: %w", err)
		}
		f.translated, f.read = flows, time.Now()
	}
	if f.translated[t.Flow] {
		return errors.New("conntrack still translates tunnel packets")
	}
	return nil
}
