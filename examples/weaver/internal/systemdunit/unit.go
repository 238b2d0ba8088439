// Package systemdunit holds the daemon's systemd unit, and runs systemctl.
//
// The packages install weaver.service as it is. The commands "weaver install" and "weave launch"
// derive their units from it, so that ordering, readiness and hardening are defined only once.
package systemdunit

import (
	_ "embed"
	"slices"
	"strings"
)

//go:embed weaver.service
var packaged string

// The paths that the packaged unit refers to.
const (
	PackagedProgram = "/usr/bin/weaver"
	EnvironmentFile = "/etc/default/weaver"
)

// ExitRefused is the exit status after which the unit does not restart the daemon. It is EX_CONFIG in sysexits.h.
const ExitRefused = 78

// Derive returns the packaged unit for another executable, without its comments, and with other
// settings in its [Service] section. Each setting has the form Key=value and replaces all lines with
// that key. A setting with an empty value only removes them.
func Derive(program string, settings ...string) string {
	var b strings.Builder
	for line := range strings.Lines(strings.ReplaceAll(packaged, PackagedProgram, Quote(program))) {
		key, _, _ := strings.Cut(line, "=")
		replaced := slices.ContainsFunc(settings, func(s string) bool { return strings.HasPrefix(s, key+"=") })
		if replaced || strings.HasPrefix(line, "#") {
			continue
		}
		b.WriteString(line)
		if line != "[Service]\n" {
			continue
		}
		for _, s := range settings {
			if _, value, _ := strings.Cut(s, "="); value != "" {
				b.WriteString(s + "\n")
			}
		}
	}
	return b.String()
}

// Quote quotes one word of a command line in a unit.
func Quote(word string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `%`, `%%`, `$`, `$$`).Replace(word) + `"`
}
