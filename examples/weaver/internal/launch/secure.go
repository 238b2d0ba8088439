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
	if c.Security.WeaveNet {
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

	// Other hosts may depend on the password, so a refusal would only take this host's workloads down.
	if takesOver || c.HasState() || c.Security.Joining || c.Security.WeaveNet {
		admission.AllowWeakPassword = true
	}

	err := admission.CheckPasswords(passwords)
	if errors.Is(err, protection.ErrNoPassword) {
		return c, c.explainNoPassword(err)
	}
	return c, cmp.Or(err, admission.CheckFile(c.Security.File.Path))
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
