// Package nfttest tests that rulesets survive being saved and loaded with the real nft program.
package nfttest

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Run runs nft with a script in a namespace, and returns its output. A nil namespace stands for the
// namespace of the process.
func Run(t testing.TB, ns *lab.Namespace, script string) string {
	t.Helper()
	return run(t, ns, script, labtest.RequireTool(t, "nft", "nftables"))
}

func run(t testing.TB, ns *lab.Namespace, script string, nft ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), nft[0], slices.Concat(nft[1:], []string{"-f", "/dev/stdin"})...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(script+"\n"), &stdout, &stderr
	var err error
	if ns == nil {
		err = cmd.Run()
	} else {
		err = ns.Do(cmd.Run)
	}
	if err != nil || strings.Contains(stderr.String(), "Error") { // nft skips rules that it cannot list
		t.Fatalf("nft: %v\n%s\nscript:\n%s", err, &stderr, script)
	}
	return stdout.String()
}

// list lists the ruleset. A running daemon needs two transactions to recreate a table with a set of ended connections,
// so list waits until each chain that tests this set has its rule.
func list(t testing.TB, ns *lab.Namespace, nft ...string) string {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; {
		ruleset := run(t, ns, "list ruleset", nft...)
		if strings.Count(ruleset, "chain known-") == strings.Count(ruleset, "ct id @ended") {
			return ruleset
		}
		if time.Now().After(deadline) {
			t.Fatalf("the rules for ended connections are missing:\n%s", ruleset)
		}
	}
}

// Reload saves the ruleset of a namespace and replaces it with the saved text, as a reboot would. It
// does so with the oldest supported nft, in a subtest, and with the installed nft. It fails the test
// if the text does not load, or if the result is listed differently. Equal text does not prove equal
// behaviour, so repeat the test's packets afterwards. Reload returns the installed nft's text.
func Reload(t *testing.T, ns *lab.Namespace) string {
	t.Helper()
	installed := labtest.RequireTool(t, "nft", "nftables")
	saved := list(t, ns, installed)
	requireUnchanged := func(t *testing.T) {
		t.Helper()
		if loaded := list(t, ns, installed); !slices.Equal(normalize(saved), normalize(loaded)) {
			t.Fatalf("the ruleset changed when it was loaded\nsaved:\n%s\nloaded:\n%s", saved, loaded)
		}
	}
	t.Run("nft 0.9.8", func(t *testing.T) {
		old := oldest(t)
		run(t, ns, "flush ruleset\n"+list(t, ns, old...), old...)
		requireUnchanged(t)
	})
	Run(t, ns, "flush ruleset\n"+saved)
	requireUnchanged(t)
	return saved
}

// List returns the ruleset of a namespace in a form that depends neither on the installed nft nor on the
// order in which the objects were created.
func List(t *testing.T, ns *lab.Namespace) string {
	t.Helper()
	labtest.Heavy(t)
	return strings.TrimSpace(strings.Join(normalize(list(t, ns, oldest(t)...)), "\n")) + "\n"
}

// oldest returns the command that runs Debian 11's nft with the matching extensions of iptables.
func oldest(t *testing.T) []string {
	dir := labtest.RequirePath(t, toolbox.OldNFT())
	extensions, _ := filepath.Glob(filepath.Join(dir, "root/usr/lib/*/xtables")) // no match is handled below
	if len(extensions) == 0 {
		t.Fatal("no extensions of iptables below ", dir)
	}
	return []string{"env", "XTABLES_LIBDIR=" + extensions[0], filepath.Join(dir, "bin/nft")}
}

var (
	counters = regexp.MustCompile(` packets \d+ bytes \d+|\s*elements = \{[^}]*expires[^}]*\}`)
	elements = regexp.MustCompile(`elements = \{[^}]*\}`)
	// connections matches the elements of a set of connections, which a daemon refills only after it has restored the table.
	connections = regexp.MustCompile(`(typeof ct id[^{}]*?)\s*elements = \{[^}]*\}`)
)

// normalize returns the chains and sets of all tables in a fixed order, without counter values or expiring elements, and
// with sorted elements. nft lists them in the order of their creation, which changes when a running daemon restores its table.
func normalize(ruleset string) []string {
	ruleset = strings.ReplaceAll(ruleset, "related,established", "established,related") // iptables' match has its own order
	ruleset = connections.ReplaceAllString(ruleset, "$1")
	ruleset = elements.ReplaceAllStringFunc(counters.ReplaceAllString(ruleset, ""), func(set string) string {
		list := strings.FieldsFunc(strings.TrimPrefix(set, "elements = "), func(r rune) bool { return strings.ContainsRune("{},", r) })
		for i := range list {
			list[i] = strings.TrimSpace(list[i])
		}
		slices.Sort(list)
		return "elements = " + strings.Join(list, ", ")
	})
	var objects []string
	for table := range strings.SplitSeq(ruleset, "\n}\n") {
		header, body, _ := strings.Cut(table, "\n")
		for object := range strings.SplitSeq(body, "\n\n") {
			objects = append(objects, header+"\n"+object)
		}
	}
	slices.Sort(objects)
	return objects
}
