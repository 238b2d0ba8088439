package cli

import (
	"cmp"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh"
)

// This file finds a place for the service's password, and keeps a serviceChange from losing it.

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

// dropsPassword reports whether the host would lose its password although nobody has asked for that.
func (c *serviceChange) dropsPassword() bool {
	asked := c.next.daemon.MinSecurity == mesh.SecurityNone
	return c.requiresPassword() && len(c.next.passwords()) == 0 && !asked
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

// placePassword decides where the service finds a password from the command line. A file below /etc is
// used in place, because the administrator or a configuration tool may go on editing it. Any other file
// might be deleted, or be unavailable at boot.
func (s *serviceConfig) placePassword() {
	source := s.daemon.Security
	path := filepath.Clean(source.File.Path)

	switch {
	case source.File.Path == "":
		s.password = passwordfile.Format([]string{string(s.daemon.Password)})
	case strings.HasPrefix(path, "/etc/") || path == install.PasswordFile:
	case len(source.Contents.Former) > 0: // this is the whole text, which Weave Net takes as one password
		s.password = source.Contents.Former[0] + "\n"
	default:
		s.password = passwordfile.Format(source.Contents.Listed)
	}

	if s.password != "" {
		path = install.PasswordFile

		// This is how the daemon is going to see the password.
		if contents, err := passwordfile.Parse(s.password); err == nil {
			s.daemon.UsePasswordFile(passwordfile.File{Path: path}, contents)
		}
	}

	s.origins["password-file"] = cmp.Or(s.origins["password-file"], s.origins["password"])
	delete(s.origins, "password")
	delete(s.options.Flags, "password")
	s.options.Flags["password-file"] = []string{"--password-file=" + path}
}

// passwords returns the passwords that the daemon accepts, beginning with the password that it dials with.
func (s serviceConfig) passwords() []string {
	if listed := s.daemon.Security.Contents.Listed; len(listed) > 0 {
		return listed
	}
	if len(s.daemon.Password) > 0 {
		return []string{string(s.daemon.Password)}
	}
	return nil
}

func (s serviceConfig) credentials() install.Credentials {
	return install.Credentials{Passwords: s.daemon.Passwords(), MinSecurity: s.level()}
}

// passwordSource says where the daemon finds its password.
func (s serviceConfig) passwordSource() string {
	switch {
	case s.daemon.Security.File.Path != "":
		return s.daemon.Security.File.Path
	case len(s.daemon.Password) > 0:
		return "part of the settings (" + string(s.origins["password"]) + ")"
	case s.invalid != nil:
		return "unknown"
	}
	return "none; traffic is unencrypted"
}
