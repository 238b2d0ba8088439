package shortcut

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
)

// lease is how long the programs work without a check. A frozen process cannot notice new rules.
const lease = 5 * time.Second

var errRulesChanged = errors.New("the firewall rules have just changed")

// check renews the lease if the shortcut may be used.
func (e *engine) check() {
	e.checkWith(func(state fastdp.BridgeState) error {
		if e.cfg.Veto != nil {
			if err := e.cfg.Veto(); err != nil {
				return err
			}
		}
		if state.Bridge == "" {
			return errors.New("the datapath has not started")
		}
		subnets := outermost(e.cfg.Subnets())
		if len(subnets) == 0 {
			return errors.New("no container has an IP address")
		}
		subnets, err := e.checkRules(state.Bridge, subnets)
		if err != nil {
			return err
		}
		if err := e.setSubnets(subnets); err != nil {
			return err
		}
		e.resumeTracking(subnets)
		if err := e.checkPorts(state); err != nil {
			return err
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.stale.rules {
			return errRulesChanged
		}
		if err = e.programs.Enable(lease, state.Mark); err == nil {
			e.carried = subnets
			e.setReason(nil)
		}
		return err
	})
}

// checkPorts opens the shortcut for the containers that have become active, and closes it for idle
// containers. It also polls the ports for the changes that send no notifications.
func (e *engine) checkPorts(state fastdp.BridgeState) (err error) {
	e.active.update(e.programs.TakeUsage(), time.Now())
	if len(e.active) > 0 && e.cfg.Networks != nil {
		networks := distinct(e.cfg.Networks())
		e.mu.Lock()
		e.networks = networks
		e.mu.Unlock()
	}
	if e.captures, err = readCaptures(); err != nil {
		return err
	}

	// A capture that the last check has found keeps the shortcut off, so there is no need to poll the ports.
	// The dashboard captures on every port for as long as it is open.
	if err := e.devices.checkCaptures(e.captures); err != nil {
		return err
	}

	e.applyChanges()
	e.poll(e.known.ports)
	if err := e.follow(state); err != nil {
		return err
	}
	if err := e.devices.checkCaptures(e.captures); err != nil {
		return err
	}
	e.senders = chooseSenders(e.portLoads(), e.senders)
	return e.attach(state)
}

// checkWith stops the shortcut if f fails.
func (e *engine) checkWith(f func(fastdp.BridgeState) error) {
	e.mu.Lock()
	state := e.state
	e.mu.Unlock()
	err := f(state)
	if err == nil {
		return
	}
	e.mu.Lock()
	_ = e.programs.Disable()
	e.setReason(err)
	e.mu.Unlock()
	e.resumeTracking(nil)
}

// checkRules returns the subnets whose packets netfilter need not see, or why it must see all packets.
// Rules that affect only IPv6 do not stop IPv4.
func (e *engine) checkRules(bridge string, subnets []netip.Prefix) (_ []netip.Prefix, err error) {
	if e.take(&e.stale.rules) || e.rules == nil {
		e.cleared = nil
		if e.rules, err = ruleset.Read(); err != nil {
			return nil, fmt.Errorf("read nftables rules: %w", err)
		}
		e.firewall, e.lookedUp = newFirewall(e.rules), nil
	}
	err = e.rules.CheckHost(bridge, subnets)
	if v4 := slices.IndexFunc(subnets, func(p netip.Prefix) bool { return p.Addr().Is6() }); err != nil && v4 > 0 {
		subnets = subnets[:v4]
		err = e.rules.CheckHost(bridge, subnets)
	}
	if added := without(subnets, e.cleared); err == nil && len(added) > 0 {
		err = ruleset.CheckConnections(added)
	}
	if e.cleared = subnets; err != nil {
		e.cleared = nil
	}
	return e.cleared, err
}

// resumeTracking hands the carried subnets back to conntrack, except for the given subnets.
func (e *engine) resumeTracking(except []netip.Prefix) {
	ended := without(e.carried, except)
	if len(ended) == 0 {
		return
	}
	e.carried = except
	if err := ruleset.ResumeTracking(ended); err != nil {
		e.cfg.Log.Warn("conntrack entries not updated, so a stateful firewall may drop existing connections", "err", err)
	}
}
