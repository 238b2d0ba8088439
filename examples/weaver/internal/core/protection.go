package core

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/mesh"
)

// logProtection warns at startup about missing protection. Without the warning, hosts that share a
// mistake would form a working but unencrypted mesh, and nobody would notice.
func logProtection(c Config) {
	if len(c.Password) == 0 {
		c.Log.Warn("no password is set: traffic is unencrypted, and any host that reaches this one can join")
	}
	if len(c.Password) > 0 && c.MinSecurity != "" && c.MinSecurity != mesh.SecurityPAKE {
		c.Log.Warn("minimum security lowered", "min_security", c.MinSecurity)
	}
	if len(c.Password) > 0 && len(c.TrustedSubnets) > 0 {
		c.Log.Warn("traffic in trusted subnets may be unencrypted", "subnets", c.TrustedSubnets)
	}

	if surplus := PasswordSurplus(string(c.Password)); surplus != "" {
		c.Log.Warn("password has " + surplus + "; this is part of the password and must be the same on all peers")
	}
	for _, gap := range c.Gaps {
		if gap.Mistake {
			c.Log.Error("protection not in effect", "reason", gap.Text)
		} else {
			c.Log.Warn("protection not in effect", "reason", gap.Text)
		}
	}
}

// EncryptionGaps looks for signs that the operator wanted encryption and does not get it.
func EncryptionGaps(c Config) (gaps []api.ProtectionGap) {
	add := func(mistake bool, format string, args ...any) {
		gaps = append(gaps, api.ProtectionGap{Text: fmt.Sprintf(format, args...), Mistake: mistake})
	}
	if len(c.Password) > 0 {
		return gaps
	}
	for _, slip := range c.PasswordSlips {
		add(slip.Certain, "traffic is unencrypted: %s", slip)
	}
	if len(c.TrustedSubnets) > 0 {
		add(false, "traffic outside --trusted-subnets is unencrypted too, because no password is set")
	}
	return gaps
}

// comment matches the beginning of a comment, which systemd keeps in the value of a variable.
var comment = regexp.MustCompile(`^#\s|\s#`)

// PasswordSurplus describes characters that have probably got into a password by mistake, or returns "".
// The daemon keeps them, because peers with the same configuration use them too.
func PasswordSurplus(password string) string {
	switch trimmed := strings.TrimRight(password, "\r\n"); {
	case trimmed != password:
		return "a line break at its end"
	case strings.HasPrefix(password, "\uFEFF"):
		return "a byte-order mark at its beginning"
	case strings.TrimSpace(password) != password:
		return "white space around it"
	case len(password) >= 2 && strings.ContainsAny(password[:1], `"'`) && password[0] == password[len(password)-1]:
		return "quotes around it"
	case comment.MatchString(password):
		return "a comment at its end"
	case userinput.Lookalike(password) != "":
		return "an invisible or typographic character, as in text that was pasted from a document"
	}
	return ""
}
