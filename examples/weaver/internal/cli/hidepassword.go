package cli

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

// hidePassword replaces this process with a copy that has the value of --password in its environment, because
// every local user can read a command line. It returns nil if the password came from elsewhere.
func hidePassword(password string) error {
	args, given := blankPassword(os.Args)
	if password == "" || given != password {
		return nil
	}

	program, err := os.Executable()
	if err == nil {
		err = os.Setenv(protection.PasswordVariable, password)
	}
	if err == nil {
		err = syscall.Exec(program, args, os.Environ())
	}
	return fmt.Errorf("remove --password from the command line: %w; use --password-file instead", err)
}

// blankPassword returns the arguments with an empty value for --password, and the last value that it had. The flag
// itself stays, so that it still overrides a configuration file.
func blankPassword(args []string) (blanked []string, password string) {
	const flag = "--password"
	for i := 0; i < len(args); i++ {
		arg := args[i]
		value, joined := strings.CutPrefix(arg, flag+"=")

		switch {
		case arg == "--":
			return slices.Concat(blanked, args[i:]), password
		case joined:
			password, arg = value, flag+"="
		case arg == flag && i+1 < len(args):
			i++
			password, arg = args[i], flag+"="
		}
		blanked = append(blanked, arg)
	}
	return blanked, password
}

// settingsFileOf returns the file of settings from which a daemon has its password, or "". It must be called
// after hidePassword, when only the file of --config can have set --password.
func settingsFileOf(f *launchFlags, c launch.Config) string {
	switch {
	case len(c.Password) == 0, c.Security.File.Path != "":
		return ""
	case f.Lookup("password").Value.String() != "":
		return f.Lookup(configFlag).Value.String()
	case c.Systemd.Socket == "":
		return ""
	}

	text, _ := textfile.ReadRegular(systemdunit.EnvironmentFile, maxConfigFile) // the unit works without the file
	if bytes.Contains(text, c.Password) {
		return systemdunit.EnvironmentFile
	}
	return ""
}
