package cli

import (
	"errors"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

// This file keeps a serviceChange from losing the password.

// errPasswordDropped does not name the flag that turns encryption off, because the cause is usually a mistake.
var errPasswordDropped = errors.New(`the service would have no password; restore it with "weaver set --password-file FILE" ` +
	`(to remove the password on purpose, follow the guide "Changing the password")`)

// requiresPassword reports whether the host has been using a password. Settings with a mistake may
// have been meant to set one.
func (c *serviceChange) requiresPassword() bool {
	if len(c.old.passwords()) > 0 {
		return true
	}
	if c.before != nil {
		return c.before.Router.Encryption
	}
	return c.old.invalid != nil
}

func (c *serviceChange) changesPassword() bool {
	return !slices.Equal(c.old.passwords(), c.next.passwords())
}

// replacesCopy reports whether the change overwrites the service's copy of the password, or removes that
// copy because nothing reads it any more.
func (c *serviceChange) replacesCopy() bool {
	readsCopy := func(s serviceConfig) bool { return s.daemon.Security.File.Path == install.PasswordFile }
	return c.next.password != "" || (readsCopy(c.old) && !readsCopy(c.next))
}

// replacedPasswords returns the old passwords if the change would destroy the only copy of any of them.
func (c *serviceChange) replacedPasswords() []string {
	var old []string
	if c.old.daemon.Security.File.Path == "" { // the password is in the settings file
		old = c.old.passwords()
	}
	if c.replacesCopy() {
		copied, _ := passwordfile.File{Path: install.PasswordFile}.ReadAgain() // an unreadable copy is of no use
		old = slices.Concat(old, copied.Listed)
	}

	for _, p := range old {
		if !slices.Contains(c.next.passwords(), p) {
			return old
		}
	}
	return nil
}
