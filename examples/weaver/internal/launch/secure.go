package launch

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/mesh"
)

// Secure applies the rules of package protection to this host. It returns the configuration with the level of
// security that the daemon would use, and the error with which [Run] would refuse the passwords. It changes
// nothing, and the daemon may be running.
func (c Config) Secure() (Config, error) {
	passwords := c.ListedPasswords()
	inherited, takesOver := c.WeaveNet.InheritedLevel(c.Config)
	if c.Security.WeaveNet && inherited == "" {
		inherited = mesh.SecurityNone
	}

	// Weave Net's level is legacy with a password, and none without. A host that has inherited a password never
	// falls back to none.
	admission := c.Admission
	switch {
	case inherited == "" || c.MinSecurity != "":
	case len(passwords) > 0:
		c.MinSecurity = mesh.SecurityLegacy
		c.WeaveNet.Level = mesh.SecurityLegacy
	case inherited == mesh.SecurityNone:
		admission.MinSecurity = mesh.SecurityNone
		c.WeaveNet.Level = mesh.SecurityNone
	}

	err := cmp.Or(admission.CheckPasswords(passwords), admission.CheckFile(c.Security.SecretFile()))
	switch {
	case errors.Is(err, protection.ErrNoPassword):
		return c, c.explainNoPassword(err)
	case err == nil, takesOver, c.Security.Joining, c.Security.WeaveNet, c.HasRun():
		// Other hosts may depend on a weak password, so a refusal would only take this host's workloads down.
		return c, nil
	}
	return c, err
}

// explainNoPassword adds the mistakes that may have kept a password from the daemon.
func (c Config) explainNoPassword(err error) error {
	if lost := security.CheckPrevious(c.Config); lost != nil {
		return lost
	}

	for _, slip := range c.PasswordSlips {
		err = fmt.Errorf("%s, so %w", slip, err)
	}
	return err
}
