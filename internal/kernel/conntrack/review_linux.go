package conntrack

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
)

// Review asks a rule set about the open connections of a namespace, and carries out its verdicts. It covers every
// connection that was open when it was called. netNS and the error are as in [Dump].
//
// Requests that arrive while the table is being read share the next reading. Each judge runs on its caller's
// goroutine and at its own pace, so the caller may hold locks that the judges of other requests need.
func Review(netNS int, r Request) (Changes, error) {
	if netNS == 0 && Empty() {
		return Changes{}, nil // a dump walks the hash table of all namespaces, even if this namespace has no entries
	}
	v := verdicts{Request: r, addrs: map[netip.Addr]bool{}}
	for _, addr := range r.Addrs {
		v.addrs[addr] = true
	}
	var err error
	if r.Ended != nil {
		v.ended, err = r.Ended.read()
		if err != nil {
			return Changes{}, err
		}
	}
	scope := r.Addrs
	if len(v.ended.listed) > 0 {
		scope = nil // only a complete dump shows which of the ended connections have expired
	}
	if err := readShared(netNS, scope, v.ask); err != nil {
		return Changes{}, err
	}
	if r.Ended != nil {
		err = r.Ended.write(&v.ended)
	}
	return v.changes, errors.Join(err, execute(netNS, append(v.requests, v.ended.marks()...)))
}

// verdicts collects what a judge has decided. The changes follow after the dump.
type verdicts struct {
	Request
	addrs    map[netip.Addr]bool
	ended    endedEdit
	requests []netlink.Message
	changes  Changes
}

// ask passes an entry to the judge, and records the verdict.
func (v *verdicts) ask(e *Entry) {
	if v.Ended != nil {
		e.Ended = v.ended.see(e)
	}
	if len(v.addrs) > 0 && !slices.ContainsFunc(fields[:], func(f field) bool { return v.addrs[f.of(e)] }) {
		return
	}
	switch action := v.Judge(e); {
	case action == Delete: // the dumped message has the family, the zone and the ID that identify the entry
		v.requests = append(v.requests, request(messageDelete, netlink.Acknowledge, bytes.Clone(e.message)))
	case action == Loosen: // without the flag Create, this message changes the entry
		v.requests = append(v.requests, request(messageNew, netlink.Acknowledge, loosened(e.message)))
	case action == End && e.Ended:
		v.ended.confirm(e)
		return
	case action == End:
		v.ended.end(e)
		v.changes.Ended++
	case action == Reopen && e.Ended:
		v.ended.reopen(e)
	default:
		return
	}
	v.changes.Total++
}
