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
// host itself by its nickname.
func (a *Agent) find(text string, matcher func(api.Report, string) []api.Attachment) (list []Endpoint) {
	r := a.Report(api.Query{Bridge: true, Attachments: true})
	if addr, err := netip.ParseAddr(text); err == nil {
		if att, found := a.attachment(r, addr); found {
			att.Addresses = []netip.Prefix{netip.PrefixFrom(addr, addr.BitLen())}
			list = append(list, a.endpoint(r, att))
		}
		return list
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
