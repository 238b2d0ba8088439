//go:build !linux

package device

import (
	"errors"
	"net"
	"net/netip"
)

func ContainerInterface(netns, port string) (string, error) { return "", errors.ErrUnsupported }

func ReplaceMAC(netns, port string, mac net.HardwareAddr) error { return errors.ErrUnsupported }

func MulticastRoutes(netns string) ([]netip.Prefix, error) { return nil, errors.ErrUnsupported }

func AddFallbackMulticastRoute(netns, port string) error { return errors.ErrUnsupported }
