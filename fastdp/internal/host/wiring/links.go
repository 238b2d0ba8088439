package wiring

import (
	"crypto/sha256"
	"encoding/base32"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/kernel/device"
)

// deviceNames are the names of the devices that connect a bridge to the switch: a TAP device, or a veth pair whose outer end
// belongs to a packet socket or to the datapath. In the modes with a datapath, the TAP device is a port of the datapath.
type deviceNames struct {
	tap      string
	inner    string
	outer    string // for a packet socket
	dpOuter  string // for the datapath
	datapath string // in ModeBridged
	anchor   string // in ModeVXLAN; its other end is dpOuter
}

// namesFor returns the device names for a bridge. The default bridge has those of Weave Net. Other bridges have different ones,
// so that several daemons can run on a host.
func namesFor(bridge string) deviceNames {
	if bridge == DefaultBridge {
		return deviceNames{"vethwe-tap", "vethwe-bridge", "vethwe-pcap", "vethwe-datapath", "datapath", anchorPrefix + "xlan"}
	}
	id := shortHash(bridge)[:6]
	return deviceNames{"vethwe-t" + id, "vethwe-b" + id, "vethwe-p" + id, "vethwe-d" + id, "datapath-" + id, anchorPrefix + id}
}

// PortName returns the name of the host's end of an attachment's veth pair. It contains a hash, because IDs are longer than
// device names.
func PortName(bridge, id string) string {
	if bridge != DefaultBridge {
		id = bridge + "/" + id
	}
	return device.HostName(shortHash(id))
}

func shortHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:]))
}

// Links is a snapshot of the host's network devices.
type Links struct {
	ByName  map[string]device.Link
	ByIndex map[int]device.Link
}

func newLinks() Links { return Links{map[string]device.Link{}, map[int]device.Link{}} }

// add adds a device unless it is zero.
func (h Links) add(l device.Link) {
	if l.Index != 0 {
		h.ByName[l.Name], h.ByIndex[l.Index] = l, l
	}
}

// ReadLinks lists the host's network devices.
func ReadLinks() (Links, error) {
	list, err := device.Links()
	h := newLinks()
	for _, l := range list {
		h.add(l)
	}
	return h, err
}

// Veth reports whether a veth device with the name exists.
func (h Links) Veth(name string) bool { return h.ByName[name].Kind == "veth" }

// Port reports whether a device with the name exists that can lead to a workload: a veth device, or a
// TAP device that we have created or taken.
func (h Links) Port(name string) bool { return h.Veth(name) || h.ByName[name].Guest() != nil }

// Containers returns the host's ends of the veth pairs that daemons for a bridge have created for containers,
// and the TAP devices of virtual machines.
func (h Links) Containers(bridge string) (names []string) {
	for _, l := range h.ByIndex {
		if owner, name := l.Made(); owner == bridge && (l.Kind == "veth" && strings.HasPrefix(name, device.HostName("")) || l.Guest() != nil) {
			names = append(names, l.Name)
		}
	}
	return names
}

// Attached is like Containers, but also finds ports whose names were not chosen by [PortName], or whose
// other end is on this host. It returns their original names, which the bridge restores if they were renamed.
func (h Links) Attached(bridge string) (names []string) {
	d := namesFor(bridge)
	own := []string{d.inner, d.outer, d.dpOuter, d.anchor}
	for _, l := range h.ByIndex {
		if owner, name := l.Made(); owner == bridge && (l.Kind == "veth" && !slices.Contains(own, name) || l.Guest() != nil) {
			names = append(names, name)
		}
	}
	return names
}

// Ports returns the ports of a bridge.
func (h Links) Ports(bridge string) (list []device.Link) {
	index := h.ByName[bridge].Index
	for _, l := range h.ByIndex {
		if index != 0 && l.Master == index {
			list = append(list, l)
		}
	}
	return list
}

// ofWeaveNet reports whether a device connects the bridge to a daemon of Weave Net, which this daemon replaces. It compares name,
// kind and peer with section 9.1 of docs/protocol/weavenet-overlay.md.
func (h Links) ofWeaveNet(l device.Link) bool {
	names, peer := namesFor(DefaultBridge), h.ByIndex[l.Peer]
	outer := func(name string) bool { return name == names.outer || name == names.dpOuter }
	return l.Kind == "veth" && peer.Kind == "veth" && peer.Peer == l.Index &&
		(l.Name == names.inner && outer(peer.Name) || outer(l.Name) && peer.Name == names.inner)
}

// OnBridge reports whether a device is a port of a Linux bridge.
func (h Links) OnBridge(name string) bool {
	return h.ByIndex[h.ByName[name].Master].Kind == linkKinds[partBridge]
}
