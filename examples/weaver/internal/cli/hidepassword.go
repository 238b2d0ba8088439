package cli

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

// hidePassword replaces this process with a copy that has the value of --password in its environment, because
// every local user can read a command line. It returns nil if the password came from elsewhere.
func hidePassword(password string) error {
	args, given := cutPassword(os.Args)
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

// cutPassword returns the arguments without the flag --password, and the last value of that flag.
func cutPassword(args []string) (rest []string, password string) {
	const flag = "--password"
	for i := 0; i < len(args); i++ {
		value, joined := strings.CutPrefix(args[i], flag+"=")
		switch {
		case args[i] == "--":
			return slices.Concat(rest, args[i:]), password
		case joined:
			password = value
		case args[i] == flag && i+1 < len(args):
			i++
			password = args[i]
		default:
			rest = append(rest, args[i])
		}
	}
	return rest, password
}
