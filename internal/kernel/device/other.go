//go:build !linux

package device

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// Other systems have neither network namespaces nor these devices: each function fails with errors.ErrUnsupported.
// The files for Linux document the functions.

func EnsureBridge(Bridge) (Changes, error) { return nil, errors.ErrUnsupported }

func RemoveBridge(string) error { return errors.ErrUnsupported }

func EnsureAnchor(string, string, string) (Changes, error) { return nil, errors.ErrUnsupported }

func EnsurePair(Pair) (Changes, error) { return nil, errors.ErrUnsupported }

func RemovePair(string) error { return errors.ErrUnsupported }

func Held(string) bool { return false }

func Configure(Settings) (Changes, error) { return nil, errors.ErrUnsupported }

func (Settings) Fits(Link, int) bool { return false }

func Rename(from, to string) error { return errors.ErrUnsupported }

func BridgeAddr(string) net.HardwareAddr { return nil }

func AddAddress(string, netip.Prefix) (Changes, error) { return nil, errors.ErrUnsupported }

func RemoveAddress(string, netip.Prefix) error { return errors.ErrUnsupported }

func MarkedAddresses(string) ([]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func Addresses(string) ([]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func Attach(context.Context, Attachment) (Attached, error) { return Attached{}, errors.ErrUnsupported }

func PortOf(netns, iface, bridge string) (string, error) { return "", errors.ErrUnsupported }

func Ports(netns string) ([]string, error) { return nil, errors.ErrUnsupported }

func Containers(bridge string) ([]Container, error) { return nil, errors.ErrUnsupported }

func ContainersIn(netns, bridge string) ([]Container, error) { return nil, errors.ErrUnsupported }

func ContainersBehind([]Link) []Container { return nil }

func HiddenContainers([]Link, []Container) []Container { return nil }

func SetContainerMTU(netns, port string, mtu int) error { return errors.ErrUnsupported }

func Prepare(Attachment) (net.HardwareAddr, error) { return nil, errors.ErrUnsupported }

func AttachTAP(Attachment) (net.HardwareAddr, error) { return nil, errors.ErrUnsupported }

func CheckExisting(Attachment) error { return errors.ErrUnsupported }

func RemovePort(string, func(string, int) error) error { return errors.ErrUnsupported }

func ReleaseTAP(string, func(string, int) error) error { return errors.ErrUnsupported }

func Disconnect(Link) error { return errors.ErrUnsupported }

func Announce(netns, port string) error { return errors.ErrUnsupported }

func RemoveContainerAddress(netns, port string, addr netip.Prefix) error {
	return errors.ErrUnsupported
}

func ReplaceGateway(netns, port string, old, next netip.Addr) error { return errors.ErrUnsupported }

func Gateways(device string) ([]netip.Addr, error) { return nil, errors.ErrUnsupported }

func Links() ([]Link, error) { return nil, errors.ErrUnsupported }

func Watch(context.Context, func()) error { return errors.ErrUnsupported }

func Overlap(netip.Prefix, ...string) (string, error) { return "", errors.ErrUnsupported }

func Exists(string) (bool, error) { return false, errors.ErrUnsupported }

func EnsureNeighbours(int) ([]string, error) { return nil, errors.ErrUnsupported }

func PinRoutes(string, []netip.Prefix, []netip.Addr) (Changes, error) {
	return nil, errors.ErrUnsupported
}

func DefaultGateways(string) ([]netip.Addr, error) { return nil, errors.ErrUnsupported }

func Answers(context.Context, string, []netip.Addr) (map[netip.Addr]net.HardwareAddr, error) {
	return nil, errors.ErrUnsupported
}

type Events struct{}

func LinkEvents() (*Events, error) { return nil, errors.ErrUnsupported }

func ContainerAddressEvents() (*Events, error) { return nil, errors.ErrUnsupported }

func (*Events) Drain() (changed map[int]bool, lost bool) { return nil, true }

func (*Events) Close() error { return nil }

func PeerAddresses([]Link) ([][]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func Lookup(string) (Link, error) { return Link{}, errors.ErrUnsupported }

func LookupIndex(int) (Link, error) { return Link{}, errors.ErrUnsupported }

func Addresses6(string) ([]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func IPv6Enabled() bool { return false }

func EnsureNeighbours6() ([]string, error) { return nil, nil }

func ContainerAddresses6(netns, port string) ([]netip.Prefix, error) {
	return nil, errors.ErrUnsupported
}

func IsLocal(netip.Addr) bool { return false }

func LocalRanges() ([]netip.Prefix, error)          { return nil, errors.ErrUnsupported }
func LinkPrefixes() ([]netip.Prefix, error)         { return nil, errors.ErrUnsupported }
func AllAddresses() (map[int][]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func PeerMAC(string) (net.HardwareAddr, error) { return nil, errors.ErrUnsupported }
func PeerIsBridged(string) bool                { return false }

func ReadHostRouting(...string) (HostRouting, error) { return HostRouting{}, errors.ErrUnsupported }
func WatchSubnets(context.Context, func()) error     { return errors.ErrUnsupported }
func WatchHostRouting(context.Context, func()) error { return errors.ErrUnsupported }

func Neighbours(NextHop) ([]Neighbour, error)     { return nil, errors.ErrUnsupported }
func ProbeNeighbours(NextHop, []netip.Addr) error { return errors.ErrUnsupported }

func Exits(string, []string) ([]string, error) { return nil, errors.ErrUnsupported }
