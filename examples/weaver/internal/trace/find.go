package trace

import (
	"cmp"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
)

// find returns the endpoints on this host that text names: the containers that the matcher selects, and the
// host itself by its nickname. The query must select the matcher's candidates.
func (a *Agent) find(text string, q api.Query, matcher func(api.Report, string) []api.Attachment) (list []Endpoint) {
	q.Bridge = true
	r := a.Report(q)
	if addr, err := netip.ParseAddr(text); err == nil {
		if att, found := a.attachment(r, addr); found {
			att.Addresses = []netip.Prefix{netip.PrefixFrom(addr, addr.BitLen())}
			list = append(list, a.endpoint(r, att))
		}
		return list
	}

	// Only the complete list is sure to have the host's own interface in a network, as in "host1.shop".
	if label, _, dotted := strings.Cut(text, "."); dotted && strings.EqualFold(label, r.Router.Nickname) {
		r.Attachments = a.Report(api.Query{Attachments: true}).Attachments
	}

	// A name that was added later may also have addresses on other hosts, so locate resolves it instead.
	if r.DNS != nil {
		r.DNS = &api.DNSStatus{Domain: r.DNS.Domain}
	}

	found := matcher(r, text)
	for _, att := range r.Attachments {
		if label, inNetwork := match.CutNetwork(r, text, att.Network); inNetwork && isHost(att) && strings.EqualFold(label, r.Router.Nickname) {
			found = append(found, att)
		}
	}
	if strings.EqualFold(text, r.Router.Nickname) {
		found = append(found, api.Attachment{ID: r.Router.Nickname, Port: r.Bridge.Name, Addresses: r.Bridge.Addresses})
	}
	for _, att := range found {
		if len(att.Addresses) > 0 {
			list = append(list, a.endpoint(r, att))
		}
	}
	return list
}

// peerQuery selects the candidates for a text from another host.
func peerQuery(text string) api.Query {
	// A search would also try the text as the path of a namespace, and other hosts must not make us open files.
	if strings.Contains(text, "/") {
		return api.Query{Attachments: true}
	}
	return api.Query{Containers: []string{text}}
}

// endpoint describes an attachment of this host.
func (a *Agent) endpoint(r api.Report, att api.Attachment) Endpoint {
	v4, v6 := overlayip.Split(att.Addresses)
	e := Endpoint{Addr: cmp.Or(cmp.Or(v4...), cmp.Or(v6...)).Addr(), Name: att.ID, Peer: r.Router.Name, Host: r.Router.Nickname}
	if e.Addr.Is4() {
		e.Addr6 = cmp.Or(v6...).Addr()
	}
	if e.Network = att.Network; isHost(att) {
		e.Name = r.Router.Nickname
	} else if len(att.Names) > 0 {
		e.Name = att.Names[0]
	} else if att.Pod != nil {
		e.Name = att.Pod.String()
	}
	if att.TAP { // the TAP device's own address is not the guest's address
		e.MAC, _ = overlay.ParseMAC(att.MAC)
	} else if err := within(att, func() error {
		link, err := device.Lookup(interfaceOf(att))
		if err == nil && len(link.MAC) == len(e.MAC) {
			e.MAC = overlay.MAC(link.MAC)
		}
		return err
	}); err != nil {
		a.Log.Debug("trace: MAC address unknown", "attachment", att.ID, "err", err)
	}
	return e
}
