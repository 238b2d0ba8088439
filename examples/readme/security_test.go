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
	// joins matches a command that joins a cluster.
	joins       = regexp.MustCompile(`\bweaver? (launch|ui|install|cluster manifest)\b|\bhelm (install|upgrade)\b|WEAVER_FLAGS=`)
	hasPassword = regexp.MustCompile(`--password|WEAVE_PASSWORD=|passwordSecret=`)
	// lowersFlag and lowersField match the settings that admit more peers than the default does.
	lowersFlag  = regexp.MustCompile(`--min-security[ =](legacy|none)`)
	lowersField = regexp.MustCompile(`\b(SecurityLegacy|SecurityNone|Plaintext|AllowWeakPassword)\b`)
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

// guessableExamples returns the commands with a password, and the Go blocks, that lower the default security.
func guessableExamples(text string) (list []string) {
	for _, block := range fencedCode.FindAllString(text, -1) {
		if lowersField.MatchString(block) {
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
		if joins.MatchString(command) && hasPassword.MatchString(command) && lowersFlag.MatchString(command) {
			list = append(list, strings.TrimSpace(command))
		}
	}
	return list
}

func TestGuessableExamples(t *testing.T) {
	for text, want := range map[string]int{
		"    weaver install --password-file f host2":                                0,
		"    weaver install --password-file f --min-security legacy":                1,
		"Run `weaver launch --password-file f --min-security pake`.":                0,
		"Run `WEAVE_PASSWORD=x weave launch --min-security=none`.":                  1,
		"```console\na$ weaver launch --password-file f --min-security legacy\n```": 1,
		"```go\nmesh.Config{Password: p}\n```":                                      0,
		"```go\nmesh.Config{Password: p, MinSecurity: mesh.SecurityLegacy}\n```":    1,
		"```go\nnode.Config{Plaintext: true}\n```":                                  1,
	} {
		require.Len(t, guessableExamples(text), want, text)
	}
}

// TestReadmeNeedsNoSecuritySetting checks that the shortest instructions rely on the defaults.
func TestReadmeNeedsNoSecuritySetting(t *testing.T) {
	text, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	require.NotRegexp(t, `(?i)min-?security`, string(text))
}
