package readme

import (
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// mayAdmitOlderPeers lists the pages and sections that explain a migration or a change of passwords.
var mayAdmitOlderPeers = []string{
	"docs/guides/migration.md",
	"docs/reference/migration.md",
	"docs/guides/passwords.md",
	"docs/guides/kubernetes.md: Adding a password",
	"docs/guides/kubernetes.md: In place of Weave Net, and back",
}

var (
	// joins matches a command that joins a cluster. "weaver check" and weaver-station are safe by default.
	joins       = regexp.MustCompile(`\bweaver? (launch|ui|install|cluster manifest)\b|\bhelm (install|upgrade)\b|WEAVER_FLAGS=`)
	hasPassword = regexp.MustCompile(`--password|WEAVE_PASSWORD=|passwordSecret=`)
	minSecurity = regexp.MustCompile(`--min-security[ =](\w+)`)
	// setsPassword matches Go code with a password that is not a literal, as it would be in a test.
	setsPassword = regexp.MustCompile(`\bPassword: +[a-z\[]`)
	// pakeConfig matches the configuration of a pake.Conn, which has no other handshake than the PAKE.
	pakeConfig = regexp.MustCompile(`\bpake\.Config\{[^}]*\}`)
)

// TestManualRefusesOldHandshake checks that whoever copies an example with a password gets a cluster
// that does not permit offline guessing.
func TestManualRefusesOldHandshake(t *testing.T) {
	for name, text := range readTextFiles(t, os.DirFS("../..")) {
		if path.Ext(name) != ".md" || name == "CHANGELOG.md" || slices.Contains(mayAdmitOlderPeers, name) {
			continue
		}
		for section := range strings.SplitSeq(text, "\n## ") {
			title, _, _ := strings.Cut(section, "\n")
			if slices.Contains(mayAdmitOlderPeers, name+": "+title) {
				continue
			}
			for _, example := range guessableExamples(section) {
				t.Errorf("%s admits the old handshake in: %s", name, example)
			}
		}
	}
}

// guessableExamples returns the commands and Go blocks that set a password and admit more than the PAKE.
func guessableExamples(text string) (list []string) {
	for _, block := range fencedCode.FindAllString(text, -1) {
		if setsPassword.MatchString(pakeConfig.ReplaceAllString(block, "")) && !strings.Contains(block, "SecurityPAKE") {
			list = append(list, block)
		}
	}
	// A command is a line of a code block, or code inside a sentence.
	commands := inlineCode.FindAllString(fencedCode.ReplaceAllString(text, ""), -1)
	commands = append(commands, strings.Split(strings.Join(fencedCode.FindAllString(text, -1), "\n"), "\n")...)
	for line := range strings.Lines(fencedCode.ReplaceAllString(text, "")) {
		if strings.HasPrefix(line, "    ") {
			commands = append(commands, line)
		}
	}
	for _, command := range commands {
		safe := true // the PAKE is the default
		if m := minSecurity.FindStringSubmatch(command); m != nil {
			safe = m[1] == "pake"
		}
		if joins.MatchString(command) && hasPassword.MatchString(command) && !safe {
			list = append(list, strings.TrimSpace(command))
		}
	}
	return list
}

func TestGuessableExamples(t *testing.T) {
	for text, want := range map[string]int{
		"    weaver install --password-file f host2":                           0,
		"    weaver install --password-file f --min-security legacy":           1,
		"    ExecStart=/usr/bin/weaver launch --password-file f":               0,
		"Run `weaver launch --password-file f --min-security pake`.":           0,
		"Run `WEAVE_PASSWORD=x weave launch`.":                                 0,
		"```console\na$ weaver launch --password-file f\n```":                  0,
		"```go\nmesh.Config{Password: p}\n```":                                 1,
		"```go\nmesh.Config{Password: p, MinSecurity: mesh.SecurityPAKE}\n```": 0,
		"```go\npake.Config{Password: p}\n```":                                 0,
		"```go\npake.Config{Password: p}\nmesh.Config{Password: p}\n```":       1,
	} {
		require.Len(t, guessableExamples(text), want, text)
	}
}
