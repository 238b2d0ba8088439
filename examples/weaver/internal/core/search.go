package core

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/internal/base/dnsalias"
	"github.com/overweave/overweave/mesh"
)

// search returns what [api.Query.Containers] selects. Package match decides which of the results a text means.
func (s *Services) search(texts []string) (attachments []api.Attachment, records []dns.Entry) {
	found := map[string]api.Attachment{}
	findAttachments := func(text string) {
		for _, w := range s.Node.Search(text) {
			found[w.ID] = s.Attachments.Describe(w)
		}
	}

	seen := map[dns.Entry]bool{}
	findRecords := func(text string) {
		if s.Names == nil {
			return
		}
		name := strings.ToLower(strings.TrimSuffix(text, ".")) + "."
		if canonical := dnsalias.Canonical(name, s.Names.Domain()); canonical != name {
			text = canonical
		}
		for _, e := range s.Names.Search(text) {
			if !seen[e] {
				seen[e] = true
				records = append(records, e)
			}
		}
	}

	for _, text := range texts {
		findAttachments(text)
		findRecords(text)
	}

	// A name may have been added to an address after its container was attached.
	for _, e := range records {
		findAttachments(e.Addr.String())
	}

	// A container may have further interfaces, each with its own names.
	for _, att := range slices.Collect(maps.Values(found)) {
		findAttachments(match.ContainerID(att))
		findAttachments(att.NetNS)
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		attachments = append(attachments, found[id])
		for _, addr := range found[id].Addresses {
			findRecords(addr.Addr().String())
		}
	}
	return attachments, records
}

// origins returns the names and nicknames of the members that have registered some records, sorted by name.
func (s *Services) origins(records []dns.Entry) (peers []mesh.PeerStatus) {
	byName := func(a, b dns.Entry) int { return cmp.Compare(a.Origin, b.Origin) }
	sameName := func(a, b dns.Entry) bool { return a.Origin == b.Origin }
	for _, e := range slices.CompactFunc(slices.SortedFunc(slices.Values(records), byName), sameName) {
		if m, known := s.Router.Member(e.Origin); known {
			peers = append(peers, mesh.PeerStatus{Name: m.Name, Nickname: m.Nickname})
		}
	}
	return peers
}
