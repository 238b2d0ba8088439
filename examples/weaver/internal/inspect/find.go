package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/namespace"
)

// minPrefix is the length of the shortest abbreviated ID. Nomad prints 8 characters, and Docker 12.
const minPrefix = 8

// find returns all attachments of the container that text names. IDs take precedence over DNS names.
func find(report api.Report, text string) ([]api.Attachment, error) {
	if text == "" {
		return nil, errors.New("no container specified")
	}
	records := lookUp(report, text)
	addr, _ := netip.ParseAddr(text) // text need not be an address or a namespace
	path, _ := namespace.Resolve(text)
	for _, matches := range []func(api.Attachment) bool{
		func(att api.Attachment) bool { return hasID(att, text) || overlayip.Has(att.Addresses, addr) },
		func(att api.Attachment) bool {
			return att.Pod != nil && (text == att.Pod.String() || text == att.Pod.Name) ||
				slices.ContainsFunc(att.Names, func(name string) bool { return abbreviates(text, name) }) ||
				slices.ContainsFunc(records, func(e dns.Entry) bool { return overlayip.Has(att.Addresses, e.Addr) })
		},
		func(att api.Attachment) bool { return sameFile(path, att.NetNS) },
	} {
		if found := filter(report.Attachments, matches); len(found) > 0 {
			return oneContainer(report, text, found)
		}
	}
	for _, p := range report.Router.Peers {
		if p.Name != report.Router.Name && slices.ContainsFunc(records, func(e dns.Entry) bool { return e.Origin == p.Name }) {
			return nil, fmt.Errorf("%q is on host %s; run the command there", text, cmp.Or(p.Nickname, p.Name.String()))
		}
	}
	return nil, fmt.Errorf("%q is %w on this host; `weaver ps` lists the containers", text, api.ErrNotAttached)
}

// oneContainer returns all attachments of the container to which the matches belong.
func oneContainer(report api.Report, text string, matches []api.Attachment) ([]api.Attachment, error) {
	first := matches[0]
	same := func(att api.Attachment) bool {
		return containerID(att) == containerID(first) || sameFile(att.NetNS, first.NetNS)
	}
	if len(filter(matches, same)) == len(matches) {
		return filter(report.Attachments, same), nil
	}
	var ids []string
	for _, att := range matches {
		if att.Pod != nil && text != att.Pod.String() {
			ids = append(ids, att.Pod.String())
		} else {
			ids = append(ids, containerID(att))
		}
	}
	return nil, fmt.Errorf("%q matches several containers; specify one of %s", text, strings.Join(ids, ", "))
}

func hasID(att api.Attachment, text string) bool {
	matches := func(id string) bool { return id == text || isAbbreviatedID(text) && strings.HasPrefix(id, text) }
	return text == att.ID || matches(containerID(att)) || slices.ContainsFunc(att.Sharers, func(s api.Sharer) bool { return matches(s.Container) })
}

func isAbbreviatedID(text string) bool {
	return len(text) >= minPrefix && strings.Trim(text, "0123456789abcdef-") == ""
}

// lookUp returns the DNS records of the cluster that have text as their name or address.
func lookUp(report api.Report, text string) []dns.Entry {
	if report.DNS == nil {
		return nil
	}
	return filter(report.DNS.Entries, func(e dns.Entry) bool {
		return e.Live() && (abbreviates(text, e.Hostname) || text == e.Addr.String())
	})
}

// abbreviates reports whether text consists of the first labels of a DNS name.
func abbreviates(text, name string) bool {
	return strings.HasPrefix(strings.ToLower(name)+".", strings.ToLower(strings.TrimSuffix(text, "."))+".")
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(v T) bool { return !keep(v) })
}
