package launch

import (
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

// UsePasswordFile takes the passwords from a file that has been read, and makes the daemon follow it.
func (c *Config) UsePasswordFile(f passwordfile.File, contents passwordfile.Contents) {
	ring := contents.Keyring()
	c.Security.File, c.Security.Contents, c.Password, c.MorePasswords = f, contents, ring[0], ring[1:]
}

// WeakPasswords returns the gaps that a daemon with this configuration would report for its passwords.
func (c Config) WeakPasswords() []api.ProtectionGap {
	return append(security.Gaps(c.ListedPasswords(), c.AcceptsWeak()), security.FileGaps(c.Security.SecretFile(), c.AcceptsWeak())...)
}

// ListedPasswords returns the passwords that the user has set, without the variants that exist only for Weave Net.
func (c Config) ListedPasswords() [][]byte {
	if file := c.Security.Contents; len(file.Listed) > 0 {
		return passwordfile.Bytes(file.Listed)
	}
	return c.Passwords()
}
