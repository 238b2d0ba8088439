package inspect

import (
	"context"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/odp"
)

// readKernel adds the kernel's state. A part that cannot be read becomes a problem, because the
// other parts are most needed when something is broken.
func (r *Result) readKernel(ctx context.Context, report api.Report) {
	note := func(what string, err error) {
		if err != nil {
			r.Problems = append(r.Problems, fmt.Sprintf("read %s: %v", what, err))
		}
	}
	for n := range r.Interfaces {
		i := &r.Interfaces[n]
		port, err := netlink.LinkByName(i.Port)
		if err != nil {
			i.State = "missing"
			continue
		}
		i.readPort(port.Attrs())
		if i.NetNS != "" {
			note("the container's namespace", namespace.Do(i.NetNS, func() error {
				inside, err := netlink.LinkByIndex(port.Attrs().ParentIndex)
				if err != nil {
					return err
				}
				i.readContainerEnd(inside.Attrs())
				r.Routes, err = readRoutes()
				return err
			}))
		}
		note("the FDB", i.readFDB(port.Attrs().Index, report.Bridge.Name))
		if report.Shortcut != nil && report.Shortcut.Active {
			note("eBPF programs", i.readPrograms(port.Attrs().Index))
		}
		if d := report.Datapath; d != nil && d.Bridge == "" && i.MAC != "" {
			note("Open vSwitch flows", i.readFlows(ctx, d.Name))
		}
	}
}

// readPort reads the host's end of the interface, which receives what the container sends.
func (i *Interface) readPort(port *netlink.LinkAttrs) {
	i.State = "down"
	if port.RawFlags&unix.IFF_LOWER_UP != 0 {
		i.State = "up"
	}
	i.Received, i.Sent = counters(port)
}

// readContainerEnd replaces the port's counters, which miss the frames that eBPF delivers directly.
func (i *Interface) readContainerEnd(inside *netlink.LinkAttrs) {
	i.Interface, i.MAC, i.MTU = inside.Name, inside.HardwareAddr.String(), inside.MTU
	i.Sent, i.Received = counters(inside)
}

func counters(attrs *netlink.LinkAttrs) (sent, received Counter) {
	if s := attrs.Statistics; s != nil {
		return Counter{s.TxPackets, s.TxBytes, s.TxDropped}, Counter{s.RxPackets, s.RxBytes, s.RxDropped}
	}
	return sent, received
}

var routeTypes = map[int]string{
	unix.RTN_UNICAST: "", unix.RTN_UNREACHABLE: "unreachable", unix.RTN_BLACKHOLE: "blackhole", unix.RTN_PROHIBIT: "prohibit", unix.RTN_THROW: "throw",
}

// readRoutes returns the routes in all tables, without the local and link-local routes that every interface has.
func readRoutes() (list []Route, err error) {
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	for _, r := range routes {
		kind, known := routeTypes[r.Type]
		if !known || r.Table == unix.RT_TABLE_LOCAL || r.Dst == nil || r.Dst.String() == "fe80::/64" {
			continue
		}
		route := Route{Destination: r.Dst.String(), Type: kind, Metric: r.Priority}
		if r.Gw != nil {
			route.Gateway = r.Gw.String()
		}
		if via, err := device.LookupIndex(r.LinkIndex); err == nil {
			route.Interface = via.Name
		}
		if r.Table != unix.RT_TABLE_MAIN {
			route.Table = r.Table
		}
		list = append(list, route)
	}
	return list, err
}

func (i *Interface) readFDB(port int, bridge string) error {
	entries, err := netlink.NeighList(port, unix.AF_BRIDGE)
	for _, e := range entries {
		if e.State&netlink.NUD_PERMANENT == 0 { // permanent entries are the port's own addresses
			i.Datapath = append(i.Datapath, fmt.Sprintf("FDB entry %s on bridge %s", e.HardwareAddr, bridge))
		}
	}
	return err
}

func (i *Interface) readPrograms(port int) error {
	attached, err := link.QueryPrograms(link.QueryOptions{Target: port, Attach: ebpf.AttachTCXIngress})
	if err != nil {
		return err
	}
	for _, p := range attached.Programs {
		i.Datapath = append(i.Datapath, fmt.Sprintf("eBPF program %d at tcx ingress", p.ID))
	}
	return nil
}

// readFlows adds the flows that match frames from or to the interface's MAC address.
func (i *Interface) readFlows(ctx context.Context, datapath string) error {
	conn, err := odp.Open(ctx, odp.Config{})
	if err != nil {
		return err
	}
	defer conn.Close()
	dp, err := conn.Datapath(ctx, datapath)
	if err != nil {
		return err
	}
	notation := odp.Notation{Now: odp.MonotonicTime()}
	for flow, err := range conn.Flows(ctx, dp.Index, odp.DumpOptions{}) {
		if err != nil {
			return err
		}
		if text := notation.Flow(flow); strings.Contains(text, i.MAC) {
			i.Datapath = append(i.Datapath, "flow "+text)
		}
	}
	return nil
}
