// Package match finds the container that a user has named. All commands that take an attached container
// use it, so that they accept the same names.
package match

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/dnsalias"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// minPrefix is the length of the shortest abbreviated ID. Nomad prints 8 characters, and Docker 12.
const minPrefix = 8

// Workloads returns the containers and guests of this host. A report also lists the host's own
// interfaces in named networks as attachments.
func Workloads(report api.Report) []api.Attachment {
	return filter(report.Attachments, func(att api.Attachment) bool { return !overlayip.IsHostInterface(att.ID) })
}

// Query selects the parts of a report that the functions of this package need for some texts.
func Query(texts ...string) (q api.Query) {
	for _, text := range texts {
		q.Containers = append(q.Containers, text)

		// The daemon may have another working directory, other mounts or other process IDs. It knows the ports
		// in any case.
		path, err := namespace.Resolve(text)
		if err != nil {
			continue
		}
		ports, _ := device.Ports(path) // without permission, the path has to be enough
		if absolute, err := filepath.Abs(path); err == nil && absolute != text {
			q.Containers = append(q.Containers, absolute)
		}
		q.Containers = append(q.Containers, ports...)
	}
	return q
}

// Attachments returns the attachments of this host that text names. The first kind of name that
// matches wins:
//
//  1. the ID of an attachment, or an address
//  2. the ID of a container, which may be abbreviated
//  3. a network namespace, by its name, its path or the ID of a process in it
//  4. [NAMESPACE/]POD, the first labels of a DNS name, or an ID followed by a dot and the network
func Attachments(report api.Report, text string) []api.Attachment {
	path, _ := namespace.Resolve(text) // text need not be a namespace
	return attachments(report, text, path)
}

// ForPeer is like [Attachments] for text from another host. It ignores network namespaces, because
// paths and process IDs have another meaning on each host.
func ForPeer(report api.Report, text string) []api.Attachment { return attachments(report, text, "") }

func attachments(report api.Report, text, netns string) []api.Attachment {
	if text == "" {
		return nil
	}
	records := Records(report, text)
	addr, _ := netip.ParseAddr(text) // text need not be an address
	for _, matches := range []func(api.Attachment) bool{
		func(att api.Attachment) bool { return text == att.ID || overlayip.Has(att.Addresses, addr) },
		func(att api.Attachment) bool { return hasID(att, text) },
		func(att api.Attachment) bool { return netns != "" && sameFile(netns, att.NetNS) },
		func(att api.Attachment) bool {
			id, inNetwork := CutNetwork(report, text, att.Network)
			return inNetwork && hasID(att, id) ||
				att.Pod != nil && (text == att.Pod.String() || text == att.Pod.Name) ||
				slices.ContainsFunc(att.Names, func(name string) bool { return isName(report, text, name) }) ||
				slices.ContainsFunc(records, func(e dns.Entry) bool { return overlayip.Has(att.Addresses, e.Addr) })
		},
	} {
		if found := filter(report.Attachments, matches); len(found) > 0 {
			return found
		}
	}
	return nil
}

// Container is like [Attachments], but fails unless the attachments belong to exactly one container. The
// error wraps [api.ErrNotAttached] if the cluster knows no such container.
func Container(report api.Report, text string) ([]api.Attachment, error) {
	if text == "" {
		return nil, errors.New("no container specified")
	}
	found := Attachments(report, text)
	if len(found) == 0 {
		return nil, notHere(report, text)
	}
	if !slices.ContainsFunc(found, func(att api.Attachment) bool { return !sameContainer(att, found[0]) }) {
		return found, nil
	}
	var ids []string
	for _, att := range found {
		if att.Pod != nil && text != att.Pod.String() {
			ids = append(ids, att.Pod.String())
		} else {
			ids = append(ids, ContainerID(att))
		}
	}
	return nil, fmt.Errorf("%q matches several containers; specify one of %s", text, strings.Join(ids, ", "))
}

// notHere returns the error for text that names no container of this host.
func notHere(report api.Report, text string) error {
	records := Records(report, text)
	for _, p := range report.Router.Peers {
		if p.Name != report.Router.Name && slices.ContainsFunc(records, func(e dns.Entry) bool { return e.Origin == p.Name }) {
			return fmt.Errorf("%q is on host %s; run the command there", text, cmp.Or(p.Nickname, p.Name.String()))
		}
	}
	return fmt.Errorf("%q is %w on this host; `weaver ps` lists the containers", text, api.ErrNotAttached)
}

// Interfaces returns all attachments of the container that has the attachment att.
func Interfaces(report api.Report, att api.Attachment) []api.Attachment {
	return filter(report.Attachments, func(other api.Attachment) bool { return sameContainer(att, other) })
}

// ContainerID returns the ID of an attachment's container, or the attachment's ID if that is unknown.
func ContainerID(att api.Attachment) string {
	return cmp.Or(att.Container, overlayip.ParseOwner(att.ID).Container)
}

func sameContainer(a, b api.Attachment) bool {
	return ContainerID(a) == ContainerID(b) || sameFile(a.NetNS, b.NetNS)
}

func hasID(att api.Attachment, text string) bool {
	abbreviated := len(text) >= minPrefix && strings.Trim(text, "0123456789abcdef-") == ""
	matches := func(id string) bool { return id == text || abbreviated && strings.HasPrefix(id, text) }
	return matches(att.ID) || matches(ContainerID(att)) ||
		slices.ContainsFunc(att.Sharers, func(s api.Sharer) bool { return matches(s.Container) })
}

// Records returns the DNS records of all hosts that have text as their name or address.
func Records(report api.Report, text string) []dns.Entry {
	if report.DNS == nil {
		return nil
	}
	return filter(report.DNS.Entries, func(e dns.Entry) bool {
		return e.Live() && (isName(report, text, e.Hostname) || text == e.Addr.String())
	})
}

// isName reports whether text consists of the first labels of a DNS name. A name without a dot is in
// the overlay's domain.
func isName(report api.Report, text, name string) bool {
	name = normalize(name)
	if !strings.Contains(name, ".") {
		name += "." + domain(report)
	}
	text = dnsalias.Canonical(normalize(text), domain(report))
	return strings.HasPrefix(name+".", text+".")
}

// CutNetwork returns "db" for text such as "db.shop" or "db.shop.weave.local", if network is "shop".
func CutNetwork(report api.Report, text, network string) (label string, found bool) {
	label, rest, _ := strings.Cut(text, ".")
	rest = dnsalias.Canonical(normalize(rest), domain(report))
	rest = strings.TrimSuffix(rest, "."+domain(report))
	return label, network != "" && rest == network
}

func domain(report api.Report) string {
	if report.DNS == nil {
		return normalize(dns.DefaultDomain)
	}
	return normalize(report.DNS.Domain)
}

func normalize(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

func filter[T any](list []T, keep func(T) bool) (kept []T) {
	for _, v := range list {
		if keep(v) {
			kept = append(kept, v)
		}
	}
	return kept
}
