package protection

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/internal/format/password"
)

// randomPassword is a command that prints a good password.
const randomPassword = "head -c 24 /dev/urandom | base64"

// CreatePasswordFile is a command that writes a good password to a file that only its owner can read.
const CreatePasswordFile = "(umask 077; " + randomPassword + " > FILE)"

// ErrGuessable is the refusal to run with a guessable password.
var ErrGuessable = errors.New("guessable")

// AcceptsWeak reports whether the user has accepted a guessable password.
func (a Admission) AcceptsWeak() bool { return a.AllowWeakPassword || a.Lab }

// CheckNewPasswords returns an error unless a cluster that exists already may change to these passwords.
func (a Admission) CheckNewPasswords(passwords [][]byte) error {
	return a.checkStrength(passwords, "to use it all the same")
}

// checkStrength refuses a guessable password. excuse names the case in which the user may want to accept it.
func (a Admission) checkStrength(passwords [][]byte, excuse string) error {
	weak := weaknesses(passwords)
	if len(weak) == 0 || a.AcceptsWeak() {
		return nil
	}

	return fmt.Errorf("%w; use a random password, such as the output of: %s; %s, pass --allow-weak-password",
		weak[0], randomPassword, excuse)
}

// Guessable describes each guessable password of a peer that is running, with the remedy.
func Guessable(passwords [][]byte) (texts []string) {
	for _, err := range weaknesses(passwords) {
		texts = append(texts, fmt.Sprintf("%v; rotate to a random password, such as the output of: %s", err, randomPassword))
	}
	return texts
}

func weaknesses(passwords [][]byte) (errs []error) {
	for i, p := range passwords {
		why := password.Weakness(string(p))
		if why == "" {
			continue
		}

		which := "the password"
		if len(passwords) > 1 {
			which = fmt.Sprintf("password %d of %d", i+1, len(passwords))
		}
		errs = append(errs, fmt.Errorf("%s is %w: it %s", which, ErrGuessable, why))
	}
	return errs
}
