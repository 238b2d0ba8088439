package nodetest_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
)

// A damage is a command of another program, with a description of the mechanism that it affects.
type damage struct {
	netns   string // empty for the host
	command string
	state   func() string
}

// damage damages one mechanism, with the node running or stopped, and waits for the repair.
func (h *history) damage() {
	h.awaitQuiet()
	d := pick(h, h.damageFirewall, h.damageFirewall, h.damageFilter, h.damageRouting, h.damageWorkload)()
	stopped := h.oneIn(3)
	h.traffic.begin(fmt.Sprintf("%q in %q, node stopped: %v", d.command, d.netns, stopped))
	if stopped && d.netns == "" { // a restart gives rules to the missing ports of unplugged workloads too
		h.releaseUnplugged()
	}
	before := d.state()
	if stopped {
		require.NoError(h, h.node.Close())
	}
	mustRun(h.T, d.netns, d.command)
	if h.traffic.flow(); stopped {
		h.join()
	}
	var after string
	h.awaitEqual(func() bool { after = d.state(); return after == before })
	require.Equal(h, before, after, "not repaired")
}

func (h *history) damageFirewall() damage {
	return damage{"", h.firewallCommand(""), func() string { return ruleset(h.T, "") }}
}

// firewallCommand returns a command that flushes, deletes or edits a table in a namespace.
func (h *history) firewallCommand(netns string) string {
	var chains [][2]string // each with its table
	table := ""
	for line := range strings.Lines(mustRun(h.T, netns, "nft list chains")) {
		if words := strings.Fields(line); len(words) > 2 && words[0] == "table" {
			table = words[1] + " " + words[2]
		} else if len(words) > 1 && words[0] == "chain" {
			chains = append(chains, [2]string{table, words[1]})
		}
	}
	slices.SortFunc(chains, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	format, position := pick(h, "flush ruleset", "delete table T", "flush table T", "flush chain T C", "insert rule T C accept"), h.random.Float64()
	if len(chains) == 0 {
		return "nft flush ruleset"
	}
	chain := chains[int(position*float64(len(chains)))]
	return "nft " + strings.NewReplacer("T", chain[0], "C", chain[1]).Replace(format)
}

func (h *history) damageFilter() damage {
	devices := []string{h.node.Status().Host.Bridge}
	for _, s := range h.running() {
		devices = append(devices, s.prober.workload.Port)
	}
	dev := pick(h, devices...)
	command := pick(h, "tc qdisc delete dev %s clsact", "tc filter delete dev %s ingress", "tc filter delete dev %s egress")
	return damage{"", fmt.Sprintf(command, dev), func() string { return filters(h.T, dev) }}
}

func (h *history) damageRouting() damage {
	return damage{"", "ip " + pick(h, "-4", "-6") + " rule flush priority 6783", func() string { return routingRules(h.T, "") }}
}

func (h *history) damageWorkload() damage {
	netns := pick(h, h.running()...).path
	command := pick(h, h.firewallCommand(netns), "ip -4 rule flush protocol 119", "ip -4 route flush table all protocol 119")
	return damage{netns, command, func() string { return namespaceState(h.T, netns) }}
}
