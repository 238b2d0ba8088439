package nsrules

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// A connection loses its translation when its conntrack entry expires. The kernel keeps the entry of a
// half-closed connection for only a minute, although a client may close its sending side and then wait much
// longer for the response.
//
// The timeout applies to all connections in the namespace, including those whose other end has vanished
// without closing, so it stays far below the five days of an open connection. The states before and after
// it keep their short timeouts: an unacknowledged FIN is retransmitted anyway, and the entries of closed
// connections would fill the table.
const (
	defaultHalfClosedTimeout = time.Minute
	halfClosedTimeout        = time.Hour
)

// canReopen reports whether the kernel supports reopenRules. Since Linux 6.3, a rule that rejects a
// segment with a reset also closes the segment's conntrack entry.
var canReopen = sync.OnceValue(func() bool { return prereq.LinuxAtLeast(6, 3) })

// extendHalfClosed raises the timeout of half-closed connections in the calling thread's namespace.
func extendHalfClosed() error {
	// Without reopenRules, an abandoned entry would catch new connections for the whole timeout.
	if !canReopen() {
		return nil
	}

	// Any other value is the choice of the container's owner.
	if conntrack.CloseWaitTimeout.Get() != int(defaultHalfClosedTimeout.Seconds()) {
		return nil
	}

	return conntrack.CloseWaitTimeout.Set(int(halfClosedTimeout.Seconds()))
}

// reopenRules adds the rules that give a new connection its own translation if it has the same ports as an
// abandoned half-closed connection. Conntrack would apply the old entry, whose backend may be gone.
//
// A review cannot delete such entries in advance, because it cannot tell them from calls that still wait for
// a draining backend. The new SYN proves that the client has given up. No rule can delete an entry, but
// rejecting the SYN closes the entry. The client never sees the reset, so it retransmits the SYN after a
// second, and conntrack then replaces the closed entry.
func reopenRules(b *nft.Batch, versions []*nft.IP) {
	if !canReopen() {
		return
	}

	const output, prerouting, reopen = "reopen-output", "reopen-prerouting", "reopen"
	const flagsAt, syn, reset, ack = 13, 0x02, 0x04, 0x10
	flags := func(mask, want byte) nft.Expr {
		return slices.Concat(nft.Protocol.Is(unix.IPPROTO_TCP), nft.Transport(flagsAt, 1).Masked(mask).Is(want))
	}

	// Rules cannot read the TCP state, but the lifetime excludes idle open connections, and the entries that
	// expire soon anyway. An entry is assured after its handshake, so a retransmitted SYN does not match.
	millis := func(d time.Duration) []byte { return binary.BigEndian.AppendUint32(nil, uint32(d.Milliseconds())) }
	lingering := nft.Expiration.Between(millis(defaultHalfClosedTimeout), millis(halfClosedTimeout))
	assured := nft.HasStatus(conntrack.StatusAssured)

	b.Chain(reopen)
	for _, ip := range versions {
		b.Rule(reopen, ip.Only(), nft.In(setName(ip), ip.Destination), lingering, nft.Protocol.Is(unix.IPPROTO_TCP),
			nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
	}

	// These chains run between conntrack and NAT. There, a SYN still has its virtual address, and a reset
	// from a backend in this namespace does not have that address yet.
	b.BaseChain(output, nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityMangle)
	b.BaseChain(prerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle)
	b.Rule(prerouting, flags(syn|ack, syn), assured, nft.Goto(reopen))

	b.Rule(output, flags(syn|reset, 0), nft.Accept())
	b.Rule(output, flags(syn|ack, syn), assured, nft.Goto(reopen))
	for _, ip := range versions {
		b.Rule(output, ip.Only(), flags(reset, reset), assured, nft.In(setName(ip), ip.Source), nft.Drop())
	}
}
