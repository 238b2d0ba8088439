package nameservice

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
)

func card(name string, index int, addrs ...string) machine.AddressedDevice {
	d := machine.AddressedDevice{Name: name, Index: index}
	for _, text := range addrs {
		d.Addresses = append(d.Addresses, netip.PrefixFrom(netip.MustParseAddr(text), 24))
	}
	return d
}

func bridge(name string, index int, addrs ...string) machine.AddressedDevice {
	d := card(name, index, addrs...)
	d.LocalBridge = true
	return d
}

func dueAt(h *hostAddrs, now time.Time) (list []string) {
	addrs, _ := h.due(now)
	for _, addr := range addrs {
		list = append(list, addr.String())
	}
	return list
}

func TestWhenAnAddressIsBound(t *testing.T) {
	const addr, never = "192.0.2.1", time.Hour
	otherOverlay := bridge("weave2", 9, addr)
	otherOverlay.Owner = "weave2"
	for name, c := range map[string]struct {
		device                     machine.AddressedDevice
		atBoot, atRestart, whenNew time.Duration
	}{
		"floating address":      {card("eth0", 2, addr), 0, 0, 0},
		"shared connection":     {card("wlan0", 9, addr), 0, 0, ownerHeadStart},
		"bridge with any name":  {bridge("front", 9, addr), ownerHeadStart, 0, ownerHeadStart},
		"Podman without DNS":    {bridge("podman0", 9, addr), ownerHeadStart, 0, ownerHeadStart},
		"Docker network":        {bridge("br-0123456789ab", 9, addr), 0, 0, 0},
		"our bridge":            {bridge("weave", 9, addr), 0, 0, 0},
		"Podman":                {bridge("podman12", 9, addr), never, never, never},
		"libvirt":               {bridge("virbr0", 9, addr), never, never, never},
		"Incus":                 {bridge("incusbr0", 9, addr), never, never, never},
		"another daemon":        {otherOverlay, never, never, never},
		"IPv6 outside overlays": {card("eth0", 2, "2001:db8::1"), never, never, never},
	} {
		now := time.Now()
		delay := func(h *hostAddrs) time.Duration {
			h.update([]machine.AddressedDevice{c.device}, now)
			switch addrs, next := h.due(now); {
			case len(addrs) > 0:
				return 0
			case next.IsZero():
				return never
			default:
				h.update([]machine.AddressedDevice{c.device}, next) // it must not start the delay again
				require.Equal(t, []string{addr}, dueAt(h, next), name)
				return next.Sub(now)
			}
		}
		running := &hostAddrs{bridge: "weave"}
		running.update([]machine.AddressedDevice{card("eth0", 2, "198.51.100.1")}, now)
		require.Equal(t, c.atBoot, delay(&hostAddrs{bridge: "weave"}), name)
		require.Equal(t, c.atRestart, delay(&hostAddrs{bridge: "weave", restarted: true}), name)
		require.Equal(t, c.whenNew, delay(running), name)
	}
}

func TestAddressOfAnotherServer(t *testing.T) {
	h, now := &hostAddrs{restarted: true}, time.Now()
	devices := []machine.AddressedDevice{bridge("front", 5, "192.0.2.1", "192.0.2.2")}
	h.update(devices, now)
	h.yield(netip.MustParseAddr("192.0.2.1"))
	h.update(devices, now)
	require.Equal(t, []string{"192.0.2.2"}, dueAt(h, now.Add(time.Hour)), "the server must be able to restart")

	devices[0].Index++
	h.update(devices, now)
	require.Empty(t, dueAt(h, now), "a bridge that was created again gets a new server")
	require.Len(t, dueAt(h, now.Add(ownerHeadStart)), 2)
}

func TestLoopbackResolvers(t *testing.T) {
	var resolvers []netip.Addr
	for _, text := range []string{"127.0.0.53", "127.0.1.1", "192.0.2.1", "192.0.2.53", "::1"} {
		resolvers = append(resolvers, netip.MustParseAddr(text))
	}
	devices, now := []machine.AddressedDevice{card("lo", 1, "127.0.0.1", "127.0.0.54"), card("eth0", 2, "192.0.2.1")}, time.Now()
	all := []string{"127.0.0.1", "127.0.1.1", "192.0.2.1"}

	booted := &hostAddrs{resolvers: resolvers}
	booted.update(devices, now)
	require.Equal(t, []string{"127.0.0.1", "192.0.2.1"}, dueAt(booted, now), "the host's resolver may still be starting")
	require.Equal(t, all, dueAt(booted, now.Add(ownerHeadStart)))

	restarted := &hostAddrs{resolvers: resolvers, restarted: true}
	restarted.update(devices, now)
	require.Equal(t, all, dueAt(restarted, now))
}
