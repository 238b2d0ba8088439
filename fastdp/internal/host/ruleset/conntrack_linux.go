package ruleset

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

// ResumeTracking prepares conntrack for TCP connections within the subnets of which it has missed
// packets. Their entries have outdated sequence numbers, so conntrack would classify all further
// packets as invalid, and a stateful firewall would drop them until the connection times out.
//
// ResumeTracking turns the window check off for these entries, and deletes the entries that still wait
// for their handshake.
func ResumeTracking(subnets []netip.Prefix) error {
	_, err := conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		switch {
		case e.TCPState == 0 || !slices.ContainsFunc(subnets, e.Original.Within):
			return conntrack.Keep
		case e.Opening():
			return conntrack.Delete
		}
		return conntrack.Loosen
	}})
	return err
}

// CheckConnections returns an error if conntrack translates a connection whose replies a bridge may
// forward within one of the subnets. Such connections outlive the rule that created them.
func CheckConnections(subnets []netip.Prefix) error {
	own, err := conntrack.HostAddrs(0)
	if err != nil {
		return err
	}
	var found error
	_, err = conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		i := slices.IndexFunc(subnets, e.Reply.Within)
		if i >= 0 && e.Translated() && !own[e.Reply.Source.Addr()] && !own[e.Reply.Destination.Addr()] {
			found = fmt.Errorf("connections within %s still use NAT", subnets[i])
		}
		return conntrack.Keep
	}})
	return cmp.Or(err, found)
}

// TranslatedFlows returns the UDP flows from or to this host that conntrack translates. Such flows
// outlive the rule that created them.
func TranslatedFlows() (map[Flow]bool, error) {
	own, err := conntrack.HostAddrs(0)
	if err != nil {
		return nil, err
	}
	flows := map[Flow]bool{}
	_, err = conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		f := Flow{e.Original.Source.Addr(), e.Original.Destination}
		if e.Original.Protocol == unix.IPPROTO_UDP && e.Translated() && (own[f.Source] || own[f.Destination.Addr()]) {
			flows[f] = true
		}
		return conntrack.Keep
	}})
	return flows, err
}
