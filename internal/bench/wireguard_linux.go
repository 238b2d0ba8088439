package main

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	wgdevice "golang.zx2c4.com/wireguard/device"

	"github.com/overweave/overweave/internal/lab"
)

const wireGuardGo = "wireguard-go"

// wireGuardMTU is what wireguard-go gives its device if nothing else is said.
const wireGuardMTU = wgdevice.DefaultMTU

// wireGuardConfig is what a process is told that is to be wireguard-go. Keys are in hexadecimal.
type wireGuardConfig struct {
	Tailscale           bool // use their fork
	PrivateKey, PeerKey string
	Port                uint16
	Peer                netip.AddrPort
	Allowed             netip.Prefix
	More                string // further lines of the configuration protocol, which continue the peer's section
}

// runWireGuard does what the main function of wireguard-go does.
func runWireGuard(ctx context.Context, c wireGuardConfig) error {
	wg, err := c.onTUN()
	if err != nil {
		return err
	}
	defer wg.Close()
	if err := c.start(wg); err != nil {
		return err
	}
	if err := say(struct{}{}); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-wg.Wait():
		return errors.New("wireguard-go ended by itself")
	}
}

// start configures a device and brings it up.
func (c wireGuardConfig) start(wg wireGuard) error {
	err := wg.IpcSet(fmt.Sprintf("private_key=%s\nlisten_port=%d\npublic_key=%s\nendpoint=%s\nallowed_ip=%s\n%s",
		c.PrivateKey, c.Port, c.PeerKey, c.Peer, c.Allowed, c.More))
	return errors.Join(err, wg.Up())
}

// wireGuardConfigs returns keys and endpoints for both hosts.
func (p *pair) wireGuardConfigs() (c [2]wireGuardConfig, err error) {
	for i := range c {
		c[i].PrivateKey, c[1-i].PeerKey, err = wireGuardKeys()
		if err != nil {
			return c, err
		}
		c[i].Tailscale, c[i].Port, c[i].Peer = p.mode.name == tailscale, 51820, netip.AddrPortFrom(p.underlay[1-i], 51820)
	}
	return c, nil
}

// wireGuardKeys returns a new key pair in hexadecimal.
func wireGuardKeys() (private, public string, err error) {
	key, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return "", "", err
	}
	return hex.EncodeToString(key.Bytes()), hex.EncodeToString(key.PublicKey().Bytes()), nil
}

const wireGuardDevice = "wg0"

// setupWireGuard routes the containers through a wireguard-go process on each host.
func setupWireGuard(ctx context.Context, p *pair) error {
	configs, err := p.wireGuardConfigs()
	if err != nil {
		return err
	}
	return p.startWireGuard(ctx, configs)
}

// startWireGuard is like setupWireGuard with given configurations.
func (p *pair) startWireGuard(ctx context.Context, configs [2]wireGuardConfig) error {
	if f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0); err != nil {
		return fmt.Errorf("%w: wireguard-go needs a TUN device: %w", errLeftOut, err)
	} else {
		_ = f.Close()
	}
	p.mtu = wireGuardMTU
	for i, c := range configs {
		if err := p.routedContainer(i); err != nil {
			return err
		}
		c.Allowed = routedNet(1 - i)
		if err := p.daemon(ctx, i, "wireguard", c); err != nil {
			return err
		}
		if err := p.hosts[i].Do(func() error { return routeThrough(wireGuardDevice, routedNet(1-i)) }); err != nil {
			return err
		}
	}
	return nil
}

// routedNet is the network between a host and its container.
func routedNet(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 46, byte(i + 1), 0}), 24)
}

// routedContainer makes a container to which its host is the router.
func (p *pair) routedContainer(i int) error {
	gateway := routedNet(i).Addr().Next()
	p.addrs[i] = gateway.Next()
	c, err := p.lab.Host(fmt.Sprintf("c%d", i+1))
	if err != nil {
		return err
	}
	p.containers[i] = c.Namespace
	_, err = p.lab.Link(p.hosts[i], c, lab.LinkConfig{MTU: p.mtu, A: netip.PrefixFrom(gateway, 24), B: netip.PrefixFrom(p.addrs[i], 24)})
	if err != nil {
		return err
	}
	if err := c.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: gateway.AsSlice()}) }); err != nil {
		return fmt.Errorf("route of a container: %w", err)
	}
	return p.hosts[i].Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
}

func routeThrough(name string, dst netip.Prefix) error {
	dev, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	if err := netlink.LinkSetUp(dev); err != nil {
		return err
	}
	to := &net.IPNet{IP: dst.Addr().AsSlice(), Mask: net.CIDRMask(dst.Bits(), 32)}
	return netlink.RouteAdd(&netlink.Route{LinkIndex: dev.Attrs().Index, Dst: to, Scope: netlink.SCOPE_LINK})
}
