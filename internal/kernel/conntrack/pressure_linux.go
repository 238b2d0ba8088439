package conntrack

import (
	"fmt"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Stats counts the effects of a full table. The counters wrap around.
type Stats struct {
	// Dropped counts the packets that got no entry. It includes the rare packets that conntrack drops for other reasons.
	Dropped uint32
	// Recycled counts the entries that the kernel has deleted to make room.
	Recycled uint32
}

// ReadStats returns the counters of the calling thread's network namespace. It uses netlink, because some
// distributions build their kernels without /proc/net/stat/nf_conntrack.
func ReadStats() (s Stats, err error) {
	const (
		messageGetStats         = 4      // IPCTNL_MSG_CT_GET_STATS_CPU
		attrDrop, attrEarlyDrop = 10, 11 // CTA_STATS_*
	)

	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return s, fmt.Errorf("read conntrack statistics: %w", err)
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(timeout)) // conn is open
	cpus, err := conn.Execute(request(messageGetStats, netlink.Dump, make([]byte, headerLen)))
	if err != nil {
		return s, fmt.Errorf("read conntrack statistics: %w", err)
	}

	for _, cpu := range cpus {
		attrs := nlmsg.After(headerLen, cpu.Data)
		s.Dropped += uint32(attrs.Get(attrDrop).Number())
		s.Recycled += uint32(attrs.Get(attrEarlyDrop).Number())
	}
	return s, nil
}

// Timeouts holds the seconds that a packet gives an entry that is not assured.
type Timeouts struct{ synSent, synReceived, udp, icmp, icmpv6 int }

// ReadTimeouts returns the settings of the calling thread's network namespace.
func ReadTimeouts() Timeouts {
	return Timeouts{
		synSent:     sysctl("nf_conntrack_tcp_timeout_syn_sent"),
		synReceived: sysctl("nf_conntrack_tcp_timeout_syn_recv"),
		udp:         sysctl("nf_conntrack_udp_timeout"),
		icmp:        sysctl("nf_conntrack_icmp_timeout"),
		icmpv6:      sysctl("nf_conntrack_icmpv6_timeout"),
	}
}

// Idle returns the time since the last packet of an entry that is not assured, rounded up to
// whole seconds. It returns 0 for protocols and TCP states that t does not cover.
func (t Timeouts) Idle(e *Entry) time.Duration {
	var full int
	switch {
	case e.TCPState == tcpSynSent:
		full = t.synSent
	case e.TCPState == tcpSynReceived:
		full = t.synReceived
	case e.Original.Protocol == unix.IPPROTO_UDP:
		full = t.udp
	case e.Original.Protocol == unix.IPPROTO_ICMP:
		full = t.icmp
	case e.Original.Protocol == unix.IPPROTO_ICMPV6:
		full = t.icmpv6
	}
	return time.Duration(max(0, full-int(e.Timeout))) * time.Second
}
