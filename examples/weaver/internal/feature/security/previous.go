package security

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

const protectionKey = "security/protection"

// protections records the settings of a run that protect the host and are not settings of the node. A truncated
// file or a lost variable looks like a deliberate change, so the next run compares its settings with this record.
type protections struct {
	PasswordRequired bool     `json:"passwordRequired,omitempty"` // hosts without the password could not connect
	Operator         peer.Key `json:"operator,omitzero"`
	Policies         bool     `json:"policies,omitempty"`
}

// errPasswordLost is the error of a daemon that would have come back unencrypted. The cause is nearly always a
// mistake, so the message does not offer the flag that turns encryption off.
var errPasswordLost = errors.New("the previous run had a password, and this run has none; " +
	"restore --password-file or $" + protection.PasswordVariable + ` (to remove the password on purpose, follow the guide "Changing the password")`)

// Prepare implements [core.Preparer]. It refuses to start without the password that the previous run required.
func (f *Feature) Prepare(s *core.Startup) error {
	s.State.Get(protectionKey, &f.previous)
	return checkPassword(s.Config, s.State)
}

// HadPolicies reports whether the previous run enforced network policies.
func HadPolicies(state core.State) bool {
	var previous protections
	state.Get(protectionKey, &previous)
	return previous.Policies
}

// checkPassword returns errPasswordLost if workloads would lose their encryption. The stored workloads count even
// if they have exited, because they usually return after a reboot. A host without workloads starts, and the node
// reports the change.
func checkPassword(c core.Config, state core.State) error {
	var previous protections
	state.Get(protectionKey, &previous)
	if !previous.PasswordRequired || len(c.Password) > 0 || c.MinSecurity == mesh.SecurityNone {
		return nil
	}
	if workloads, err := state.Addresses(); err != nil || len(workloads) == 0 {
		return err
	}
	return errPasswordLost
}

// CheckPrevious returns the error with which [Feature.Prepare] would refuse a start. It returns nil if the daemon
// is running, or if the state file cannot be read.
func CheckPrevious(c core.Config) error {
	if len(c.Password) > 0 || !c.HasStore() {
		return nil
	}
	if err := core.Inspect(c, func(s core.State) error { return checkPassword(c, s) }); errors.Is(err, errPasswordLost) {
		return err
	}
	return nil
}

// ForgetPassword lets a stopped daemon start without a password again. Call it after taking back a new password
// with which the daemon has run only for a trial.
func ForgetPassword(c core.Config) error {
	return core.Handover(c, func(s core.State) error {
		var p protections
		s.Get(protectionKey, &p)
		p.PasswordRequired = false
		return s.Set(protectionKey, p)
	})
}

// recordProtection stores the protection of this run, and reports the protection that it lacks.
func (f *Feature) recordProtection(s Daemon) error {
	now := protections{
		PasswordRequired: len(s.Config().Password) > 0 && s.Config().MinSecurity != mesh.SecurityNone,
		Operator:         f.cfg.Operator, Policies: f.policies(),
	}
	if now == f.previous {
		return nil
	}
	lost := now.lostSince(f.previous)
	for _, p := range lost {
		s.Log().Warn("protection reduced", "setting", p.Subject, "change", p.Text)
	}
	s.Hook(node.Hooks{Problems: func() []problem.Problem { return lost }})
	s.OnClose(func() error {
		if errors.Is(s.Ready(), mesh.ErrPassword) { // all peers refused a new password, so the operator may remove it again
			return s.State().Set(protectionKey, f.previous)
		}
		return nil
	})
	if err := s.State().Set(protectionKey, now); err != nil {
		return fmt.Errorf("store the security settings: %w", err)
	}
	return nil
}

func (p protections) lostSince(previous protections) (list []problem.Problem) {
	switch {
	case previous.Operator == (peer.Key{}), p.Operator == previous.Operator:
	case p.Operator == (peer.Key{}):
		list = append(list, problem.ProtectionReduced.New("operator key",
			"operator key changed from %s to none: this host takes no further revocations", previous.Operator))
	default:
		list = append(list, problem.ProtectionReduced.New("operator key",
			"operator key changed from %s to %s: this host no longer refuses the peers that the old key revoked", previous.Operator, p.Operator))
	}

	if previous.Policies && !p.Policies {
		list = append(list, problem.ProtectionReduced.New("network policies",
			"network policies changed from on to off: the containers on this host are no longer isolated by policies"))
	}
	return list
}
