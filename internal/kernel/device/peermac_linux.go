package device

import (
	"errors"
	"net"

	"github.com/mdlayher/netlink/nlenc"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// PeerMAC returns the MAC address of a container's interface, given the host's end of the veth pair.
// It does not need the container's namespace. For a TAP device it returns [Link.Guest].
func PeerMAC(name string) (net.HardwareAddr, error) {
	port, err := Lookup(name)
	if err != nil {
		return nil, err
	}
	if guest := port.Guest(); guest != nil {
		return guest, nil
	}
	mac, _, err := readPeer(port)
	if err != nil {
		return nil, failed(err, "reading the MAC address of the container behind %s", name)
	}
	return mac, nil
}

// PeerIsBridged reports whether a container has made its interface a port of another device, such as a bridge
// to a virtual machine. name is the host's end of the veth pair.
func PeerIsBridged(name string) bool {
	port, err := Lookup(name)
	if err != nil {
		return false
	}
	_, bridged, _ := readPeer(port) // the container may have exited
	return bridged
}

// readPeer returns the MAC address of the other end of a veth pair, and whether that end has a master.
func readPeer(port Link) (mac net.HardwareAddr, bridged bool, err error) {
	var target []byte
	if port.PeerNetNS >= 0 {
		target = nlmsg.Attr(unix.IFLA_TARGET_NETNSID, nlenc.Int32Bytes(int32(port.PeerNetNS)))
	}

	peer, err := requestLink(port.Peer, target)
	if err != nil {
		return nil, false, err
	}
	if peer.MAC == nil {
		return nil, false, errors.New("the reply has no address")
	}
	return peer.MAC, peer.Master != 0, nil
}
