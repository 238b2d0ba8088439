package protection

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// A Slip is a sign that the user meant to pass a password.
type Slip struct {
	text string
	// Certain is false for an empty value, which scripts also pass if encryption is optional.
	Certain bool
}

func (s Slip) String() string { return s.text }

// FindSlips explains why a program may have no password. flagGiven reports whether --password was on the command line.
func FindSlips(flagGiven bool, environ []string) (slips []Slip) {
	if flagGiven {
		slips = append(slips, Slip{text: "--password is empty"})
	}

	for _, variable := range environ {
		switch name, value, _ := strings.Cut(variable, "="); {
		case name == PasswordVariable:
			slips = append(slips, Slip{text: name + " is set but empty"})
		case value != "" && resemblesPasswordVariable(name):
			text := fmt.Sprintf("the environment variable %q is ignored (the name is %s)", name, PasswordVariable)
			slips = append(slips, Slip{text: text, Certain: true})
		}
	}
	return slips
}

func resemblesPasswordVariable(name string) bool {
	name = strings.ToUpper(name)
	if userinput.Resembles(name, PasswordVariable) {
		return true
	}
	return strings.Contains(name, "WEAVE") && (strings.Contains(name, "PASS") || strings.Contains(name, "PWD"))
}
