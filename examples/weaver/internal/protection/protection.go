// Package protection decides who may join a cluster. The daemon, the topology page and weaver-station all
// apply its rules, so that they have the same defaults and give the same reasons for a refusal.
package protection

import (
	"errors"
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh"
)

// PasswordVariable is the environment variable for the password. Unlike a flag, it is not visible in the list of processes.
const PasswordVariable = "WEAVE_PASSWORD"

// LabVariable is the environment variable for test labs. The value 1 permits a missing or guessable password.
const LabVariable = "WEAVER_INSECURE"

// ErrNoPassword is the refusal to run without a password. [ErrGuessable] is the other refusal.
var ErrNoPassword = errors.New("no password is set")

// Admission holds the choices with which the user lowers the defaults.
type Admission struct {
	// MinSecurity is the value of --min-security. It is empty if the flag was not given.
	MinSecurity mesh.Security
	// AllowWeakPassword is the value of --allow-weak-password.
	AllowWeakPassword bool
	// Lab is set by [LabVariable].
	Lab bool
}

// AddFlags defines the flags that set a.
func (a *Admission) AddFlags(flags *userinput.FlagSet) {
	userinput.Var(flags, &a.MinSecurity, "min-security", "",
		"weakest peers to admit: pake, legacy (also Weave Net; an impostor can guess the password offline) or none (any host, even without a password) (default: pake)",
		parseLevel)
	flags.BoolVar(&a.AllowWeakPassword, "allow-weak-password", false, "accept a guessable password, or a password file that all users can read")

	flags.OnRead(func() error {
		a.Lab = flags.Getenv(LabVariable) == "1"
		return nil
	})
}

func parseLevel(text string) (mesh.Security, error) {
	switch level := mesh.Security(strings.ToLower(input.Trim(text))); level {
	case mesh.SecurityNone, mesh.SecurityLegacy, mesh.SecurityPAKE:
		return level, nil
	}
	return "", fmt.Errorf("unknown level %q (valid: none, legacy, pake)", text)
}

// CheckPasswords returns an error unless a new peer may run with these passwords.
func (a Admission) CheckPasswords(passwords [][]byte) error {
	if len(passwords) == 0 {
		return a.checkPlaintext()
	}
	return a.checkStrength(passwords, "to join a cluster that already has this password")
}

func (a Admission) checkPlaintext() error {
	switch {
	case a.MinSecurity == mesh.SecurityPAKE:
		return fmt.Errorf("%w, and --min-security pake requires one", ErrNoPassword)
	case a.MinSecurity == mesh.SecurityNone, a.Lab:
		return nil
	}

	return fmt.Errorf("%w; pass --password-file FILE or set $%s, or pass --min-security none to let any host join and read the traffic; "+
		"to create the file for a new cluster, run: %s", ErrNoPassword, PasswordVariable, CreatePasswordFile)
}
