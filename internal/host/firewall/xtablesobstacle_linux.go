package firewall

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// legacyObstacles describes the filter table of iptables-legacy, if it may drop the traffic. The table
// exists as soon as somebody has listed it, so its presence alone means nothing.
func legacyObstacles(t Traffic) []Obstacle {
	if t.Kind == Bridged && !t.class().BridgeNetfilter {
		return nil
	}
	file, program := "ip_tables_names", "iptables-legacy"
	if t.IPv6 {
		file, program = "ip6_tables_names", "ip6tables-legacy"
	}
	names, _ := os.ReadFile("/proc/thread-self/net/" + file) // missing where there is no iptables-legacy
	if !slices.Contains(strings.Fields(string(names)), "filter") {
		return nil
	}
	drops, excepted := true, true // the IPv6 table is not decoded, so it can only explain a loss
	if !t.IPv6 {
		drops, excepted = legacyDrops(t)
	}
	if !drops {
		return nil
	}
	o := Obstacle{Cause: fmt.Sprintf("%s has rules that may drop %s", program, t.Kind), Extent: Likely}
	if excepted {
		o.Extent = Some
	}
	if plainName.MatchString(t.Bridge) {
		o.Fix = t.iptablesFix(program)
	}
	return []Obstacle{o}
}

// legacyDrops reports whether the IPv4 filter table may drop the traffic, and whether it seems to make
// an exception for it. Chains other than FORWARD and INPUT are not followed.
func legacyDrops(t Traffic) (drops, excepted bool) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return true, false
	}
	defer unix.Close(socket)
	table, entries, err := readXT(socket, "filter")
	if err != nil {
		return true, false
	}
	if t.Kind == ToDNS || t.Kind == FromPeers {
		port := binary.NativeEndian.AppendUint16(nil, t.Port) // as the matches tcp, udp and multiport store it
		return slices.ContainsFunc(table.chain(entries, unix.NF_INET_LOCAL_IN), func(e xtEntry) bool { return e.drops() && e.matchesOnly("", "") }),
			slices.ContainsFunc(entries, func(e xtEntry) bool { return bytes.Contains(e[xtHeader:len(e)-len(e.target())], port) })
	}
	for _, e := range table.chain(entries, unix.NF_INET_FORWARD) {
		switch verdict, standard := e.verdict(); {
		case e.drops():
			return true, false
		case verdict == xtAccept && (e.matchesOnly(t.Bridge, "") || t.Kind == Bridged && e.matchesOnly(t.Bridge, t.Bridge)):
			return false, false
		case standard && verdict != xtAccept: // another chain may drop
			drops = true
		}
	}
	return drops, false
}

// chain returns the rules of a hook's chain, followed by the entry for its policy.
func (t xtTable) chain(entries []xtEntry, hook int) (list []xtEntry) {
	offset := uint32(0)
	for _, e := range entries {
		if t.HookEntry[hook] <= offset && offset <= t.Underflow[hook] {
			list = append(list, e)
		}
		offset += uint32(len(e))
	}
	return list
}

func (e xtEntry) drops() bool {
	verdict, _ := e.verdict()
	return verdict == xtDrop || e.targetName() == "REJECT"
}

// matchesOnly reports whether the rule's only conditions are these interfaces. "" matches any interface.
func (e xtEntry) matchesOnly(in, out string) bool {
	const inAt, outAt, masksAt, protocolAt, end = 16, 32, 48, 80, 84 // in struct ipt_ip
	zero := func(b []byte) bool { return len(bytes.Trim(b, "\x00")) == 0 }
	return binary.NativeEndian.Uint16(e[xtTargetAt:]) == xtHeader && zero(e[:inAt]) && zero(e[protocolAt:end]) &&
		unix.ByteSliceToString(e[inAt:outAt]) == in && unix.ByteSliceToString(e[outAt:masksAt]) == out
}
