package nodetest_test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// This file describes the kernel's state as text in which only the differences that matter appear. It uses the
// administrator's tools, so that it does not share mistakes with the code under test.

// tool runs nft, ip or tc in a namespace, or on the host if netns is empty.
func tool(t *testing.T, netns, name string, args ...string) (string, error) {
	debian := "iproute2"
	if name == "nft" {
		debian = "nftables"
	}
	var stderr strings.Builder
	cmd := exec.Command(labtest.RequireTool(t, name, debian), args...)
	cmd.Stderr = &stderr
	var out []byte
	run := func() (err error) { out, err = cmd.Output(); return err }
	var err error
	if netns == "" {
		err = run()
	} else {
		err = namespace.Do(netns, run)
	}
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}

func mustRun(t *testing.T, netns, command string) string {
	t.Helper()
	words := strings.Fields(command)
	out, err := tool(t, netns, words[0], words[1:]...)
	require.NoError(t, err)
	return out
}

func sortedLines(lines []string) string {
	slices.Sort(lines)
	return strings.Join(lines, "\n") + "\n"
}

// ruleset has one line for each table, chain, set and rule. The rules of a chain keep their order.
func ruleset(t *testing.T, netns string) string {
	var all struct{ Nftables []map[string]map[string]any }
	require.NoError(t, json.Unmarshal([]byte(mustRun(t, netns, "nft --json --stateless list ruleset")), &all))
	var lines []string
	positions := map[string]int{}
	for _, item := range all.Nftables {
		for kind, object := range item {
			delete(object, "handle")
			// The elements of these sets count down, or are the connections that happened to be ended.
			if kind == "set" && (object["timeout"] != nil || object["name"] == "ended") {
				delete(object, "elem")
			}
			if elements, ok := object["elem"].([]any); ok {
				slices.SortFunc(elements, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
			}
			if chain := fmt.Sprint(object["family"], object["table"], object["chain"]); kind == "rule" {
				positions[chain]++
				object["position"] = positions[chain]
			}
			if kind != "metainfo" {
				lines = append(lines, fmt.Sprint(kind, " ", object))
			}
		}
	}
	return sortedLines(lines)
}

// variable matches the parts of the output of ip and tc that depend on the order of events or on time.
var variable = regexp.MustCompile(`(?m)^.*fe80::.*$|^\d+: |\\.*$| (linkdown|tentative|secondary)| (id|refcnt) \d+`)

func listing(t *testing.T, netns string, commands ...string) string {
	var lines []string
	for _, command := range commands {
		for line := range strings.Lines(variable.ReplaceAllString(mustRun(t, netns, command), "")) {
			if words := strings.Fields(line); len(words) > 0 {
				lines = append(lines, command+": "+strings.Join(words, " "))
			}
		}
	}
	return sortedLines(lines)
}

func routingRules(t *testing.T, netns string) string {
	return listing(t, netns, "ip -4 rule", "ip -6 rule")
}

// namespaceState describes the rules, addresses and routes of a namespace.
func namespaceState(t *testing.T, netns string) string {
	return ruleset(t, netns) + routingRules(t, netns) + listing(t, netns, "ip -o address", "ip -4 route show table all", "ip -6 route show table all")
}

type link struct {
	Name     string `json:"ifname"`
	Master   string
	MTU      int
	LinkInfo struct {
		Port struct{ Hairpin bool } `json:"info_slave_data"`
	}
}

func links(t *testing.T) (list []link) {
	require.NoError(t, json.Unmarshal([]byte(mustRun(t, "", "ip -json -details link")), &list))
	return list
}

// filters describes the tc filters of a device, except for the eBPF shortcut, which comes and goes.
func filters(t *testing.T, dev string) string {
	var lines []string
	for _, hook := range []string{"ingress", "egress"} {
		out, _ := tool(t, "", "tc", "filter", "show", "dev", dev, hook) // the device may have vanished
		for line := range strings.Lines(out) {
			if strings.Contains(line, "handle") && !strings.Contains(line, " tag ") {
				lines = append(lines, dev+" "+hook+": "+strings.TrimSpace(line))
			}
		}
	}
	return sortedLines(lines)
}

// hostState is like namespaceState for the host, and also describes its devices and their tc filters.
func hostState(t *testing.T) string {
	var lines []string
	for _, l := range links(t) {
		lines = append(lines, fmt.Sprintf("%+v\n%s", l, filters(t, l.Name)))
	}
	return namespaceState(t, "") + sortedLines(lines)
}
