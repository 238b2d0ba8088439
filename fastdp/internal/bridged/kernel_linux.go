package bridged

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/memlock"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/mesh/overlay"
)

// linux implements kernel. It remembers what it has read and written, and writes only differences.
type linux struct {
	*sockets
	cfg      Config
	unmark   *ebpf.Program      // see clearMark; nil if the kernel refuses eBPF
	resolver *resolver          // likewise nil; its methods need mu
	loop     *repair.Loop       // maintains the table
	stop     context.CancelFunc // ends the watchers
	watcher  sync.WaitGroup

	mu           sync.Mutex // guards the fields below
	rtnl         rtnl
	rules        *rules
	bridge, user device
	devices      map[string]device // senders and receivers
	sent         map[senderEntry]Offload
	steered      map[overlay.MAC]int // the bridge's entries that lead to senders
	guarded      map[uint16]bool
	uses         map[int]*useWatcher // by index of the sender
	drops        uint32              // the expected sum of the senders' drop counters
}

func openKernel(c Config, h handler) (kernel, error) {
	k, err := openUnwatched(c, h)
	if err != nil {
		return nil, err
	}
	if k.resolver, err = newResolver(); err != nil {
		c.Log.Debug("fastdp: ARP will not work while a daemon is down", "err", memlock.Explain(err))
	}
	k.watch()
	return k, nil
}

func openUnwatched(c Config, h handler) (_ *linux, err error) {
	k := &linux{
		cfg: c, loop: repair.NewLoop(c.Log), guarded: map[uint16]bool{}, uses: map[int]*useWatcher{}, stop: func() {},
		sockets: &sockets{host: netdev.Devices{NetNS: c.NetNS}, files: c.Files, handler: h},
	}
	k.rules = keepRules(k.loop, c, &k.mu, h.tableDamaged)
	if k.rtnl, err = dial(c.NetNS); err != nil {
		return nil, err
	}
	k.unmark, _ = loadProgram("ow_unmark", clearMark, pass)
	if err := k.sockets.open(); err != nil {
		k.close()
		return nil, err
	}
	return k, nil
}

func (k *linux) close() {
	if k.resolver != nil {
		k.resolver.close()
	}
	k.stop()
	_ = k.rtnl.Close()
	_ = k.watchUses(nil)
	k.watcher.Wait()
	k.sockets.close()
	_ = k.unmark.Close() // the filters keep the program loaded
}

// watch maintains the table and reports changes of the relevant devices in the background. If the
// subscription fails, the sweeps still find the changes.
func (k *linux) watch() {
	links := nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_LINK}, NetNS: k.cfg.NetNS}
	ctx, stop := context.WithCancel(context.Background())
	k.stop = stop
	k.watcher.Go(func() { _ = k.loop.Run(ctx) }) // it logs its errors
	k.watcher.Go(func() {
		if err := nlwatch.Notify(ctx, links, k.concerns, k.handler.devicesChanged); err != nil {
			k.cfg.Log.Warn("fastdp: kernel notifications unavailable, polling", "err", err)
		}
	})
}

// concerns reports whether a link notification may be about a device that needs repair.
func (k *linux) concerns(m nlwatch.Message) bool {
	if len(m.Data) < unix.SizeofIfInfomsg {
		return false
	}
	name := nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_IFNAME).Text()
	return name == k.cfg.Bridge && !nlmsg.IsBridgeFeatures(m.Data) || name == k.cfg.UserPort || name == k.cfg.Anchor ||
		strings.HasPrefix(name, senderPrefix) || strings.HasPrefix(name, reflectorPrefix) || strings.HasPrefix(name, "vxlan-")
}

func (k *linux) read(withPorts bool) (r reading, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.bridge, err = k.rtnl.device(k.cfg.Bridge); err != nil {
		return r, err
	}
	if k.user, err = k.rtnl.device(k.cfg.UserPort); err != nil && !errors.Is(err, unix.ENODEV) {
		return r, err
	}
	devices, err := k.rtnl.tunnels(k.cfg.Bridge)
	if err != nil {
		return r, err
	}
	for name, d := range k.devices {
		r.damaged = r.damaged || devices[name].index != d.index || !k.ready(devices[name])
	}
	k.devices = devices
	if err := k.readFDB(&r, withPorts); err != nil {
		return r, err
	}
	k.rules.read(&r)
	for _, w := range k.uses {
		w.unmuteIdle(r.traffic)
	}
	return r, nil
}

func (k *linux) dropped() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	expected := k.drops
	k.drops = 0
	for name, d := range k.devices {
		if d.local.IsValid() && !d.reflects() {
			d, _ = k.rtnl.device(name) // a missing device changes the sum, which costs each link one slow probe
			k.drops += d.drops
		}
	}
	return k.drops != expected
}

func (k *linux) write(want plan) (Snapshot, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := Snapshot{Remote: want.remote, Local: want.local, Senders: map[netip.Addr]int{}, Receivers: map[uint16]int{}}
	wanted := map[string]device{translate.TunnelName(k.cfg.Port): {udp: k.cfg.Port}}
	for p := range want.paths {
		wanted[translate.TunnelName(p.Port)], wanted[senderName(k.cfg.Bridge, p.Local)] = device{udp: p.Port}, device{local: p.Local}
	}
	for _, o := range want.echoes {
		wanted[reflectorName(k.cfg.Bridge, o.Local)] = device{local: o.Local}
	}
	reflectors := map[netip.Addr]int{}
	errs := []error{k.isolateUserPort()}
	for name, d := range k.devices {
		if _, ok := wanted[name]; !ok || d.outdated {
			errs = append(errs, k.rtnl.deleteDevice(d))
			delete(k.devices, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		d := wanted[name]
		d.name = name
		err := k.guard(d.udp)
		if err == nil {
			d, err = k.ensure(d)
		}
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("VXLAN device %s: %w", name, err))
		case d.udp != 0:
			s.Receivers[d.udp] = d.index
		case d.reflects():
			reflectors[d.local] = d.index
		default:
			s.Senders[d.local] = d.index
		}
	}
	// The switch forwards the frames for which a device is missing.
	maps.DeleteFunc(s.Remote, func(_ overlay.MAC, o Offload) bool { return s.Senders[o.Local] == 0 || s.Receivers[o.Port] == 0 })
	if k.resolver != nil {
		errs = append(errs, k.resolver.write(want.targets, s))
	}
	var watched []int
	if want.reportUse {
		watched = slices.Collect(maps.Values(s.Senders))
	}
	errs = append(errs, k.watchUses(watched))
	errs = append(errs, k.sockets.update(s.Receivers, want.paths))
	entries := make(map[overlay.MAC]steering, len(s.Remote)+len(want.echoes))
	for mac, o := range s.Remote {
		entries[mac] = steering{s.Senders[o.Local], o}
	}
	for mac, o := range want.echoes {
		if index := reflectors[o.Local]; index != 0 {
			entries[mac] = steering{index, o}
		}
	}
	errs = append(errs, k.writeFDB(entries), k.rules.write(s, want.paths, want.echoes))
	return s, errors.Join(errs...)
}

func (k *linux) writeLocal(local map[overlay.MAC]int, changed []overlay.MAC) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.rules.writeLocal(local, changed)
}

func (k *linux) guard(udp uint16) error {
	if udp == 0 || k.cfg.Guard == nil || k.guarded[udp] {
		return nil
	}
	err := k.cfg.Guard(udp)
	k.guarded[udp] = err == nil
	return err
}

// Remove deletes the VXLAN devices and the nftables table of a bridge, and returns the UDP ports of
// the tunnels. No Driver may be running for the bridge.
func Remove(bridge string) (udp []uint16, err error) {
	c, err := dial(0)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	devices, err := c.tunnels(bridge)
	for _, d := range devices {
		if err = errors.Join(err, c.deleteDevice(d)); d.udp != 0 {
			udp = append(udp, d.udp)
		}
	}
	_, tableErr := nft.NewTable(nftables.TableFamilyINet, tableName(bridge), 0).Remove()
	return udp, errors.Join(err, tableErr)
}

// Probe sets up a tunnel in a temporary network namespace, to find out whether the kernel has all
// that a Driver needs.
func Probe() error { return netdev.InNewNamespace(probe) }

func probe() error {
	c := Config{Bridge: "probe", UserPort: "none", Port: 6784, MTU: 1376}
	k, err := openUnwatched(c, ignore{})
	if err != nil {
		return err
	}
	defer k.close()
	err = k.rtnl.change(unix.RTM_NEWLINK, netlink.Create, ifinfo(0), text(unix.IFLA_IFNAME, c.Bridge),
		nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "bridge")))
	if err != nil {
		return fmt.Errorf("create bridge: %w", err)
	}
	if _, err := k.read(true); err != nil {
		return err
	}
	p := Path{Local: netip.MustParseAddr("192.0.2.1"), Remote: netip.MustParseAddr("192.0.2.2"), Port: c.Port}
	_, err = k.write(plan{remote: map[overlay.MAC]Offload{{2}: {Path: p, VNI: 1}}, paths: map[Path]bool{p: true}})
	return err
}

// ignore is a handler that does nothing.
type ignore struct{}

func (ignore) packet(translate.Outer, []byte, *[1]overlay.Frame) {}
func (ignore) probe([]byte, bool, int)                           {}
func (ignore) used(overlay.MAC)                                  {}
func (ignore) devicesChanged()                                   {}
func (ignore) tableDamaged()                                     {}
