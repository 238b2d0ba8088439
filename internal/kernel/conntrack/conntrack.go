// Package conntrack reads the kernel's connection tracking table, and reviews the open connections.
//
// Firewall and NAT rules judge only the first packet of a connection. A rule set that has changed, or that was
// missing for a while, therefore calls [Review] with a function that judges the connections again. Review asks all
// rule sets of a namespace that are waiting, reads the table once for them, and carries out their verdicts. [Ended]
// keeps the packets of the denied connections from passing.
//
// The conntrack functions of github.com/vishvananda/netlink are not used, because they parse by fixed
// offsets, have no deadline, hold the whole table in memory and cannot set the TCP flags of an entry.
package conntrack

import (
	"fmt"
	"os"
)

const sysctlDir = "/proc/sys/net/netfilter/"

// Usage returns the number of entries in the calling thread's network namespace, and the number at
// which the kernel starts to drop new connections. Both are 0 if conntrack is not loaded.
func Usage() (entries, limit int) {
	return sysctl("nf_conntrack_count"), sysctl("nf_conntrack_max")
}

// Buckets returns the size of the hash table, which all network namespaces share.
func Buckets() int { return sysctl("nf_conntrack_buckets") }

// Empty reports whether the calling thread's network namespace has no entries.
func Empty() bool { return sysctl("nf_conntrack_count") == 0 }

// A Setting is a sysctl of conntrack. Its methods act on the calling thread's network namespace.
type Setting string

const (
	// BeLiberal is 1 if TCP segments outside the window count as valid.
	BeLiberal Setting = "nf_conntrack_tcp_be_liberal"
	// CloseWaitTimeout is the number of seconds for which an idle, half-closed TCP connection keeps its entry.
	CloseWaitTimeout Setting = "nf_conntrack_tcp_timeout_close_wait"
)

// Get returns the value of the setting, or 0 if conntrack is not loaded.
func (s Setting) Get() int { return sysctl(string(s)) }

// Set changes the value of the setting.
func (s Setting) Set(value int) error {
	return os.WriteFile(sysctlDir+string(s), fmt.Append(nil, value), 0)
}

func sysctl(name string) (value int) {
	text, _ := os.ReadFile(sysctlDir + name)
	_, _ = fmt.Sscan(string(text), &value)
	return value
}
