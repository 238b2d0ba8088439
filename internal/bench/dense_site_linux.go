package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam/network"
)

// A denseSite is a pair whose first host has all workloads. The pair's containers are the first workload
// and a container on the second host. A third host has the same number of workloads for the CNI plugins.
type denseSite struct {
	pair
	denseOptions
	measured  *child // the first host's daemon
	handsOver bool   // the first host's daemon keeps its sockets in handover
	handover  *os.File
	workloads []*lab.Namespace

	cniHost      *lab.Host
	cniWorkloads []*lab.Namespace
}

// build starts the daemons, and creates the networks, the routes and the workloads' namespaces.
func (s *denseSite) build(ctx context.Context, count int) (err error) {
	if err := s.open(); err != nil {
		return err
	}
	if s.workloads, err = addContainers(s.hosts[0], "w", count); err != nil {
		return err
	}
	s.containers[0] = s.workloads[0]
	if s.plugins != "" {
		if s.cniHost, err = s.lab.Host("cni"); err != nil {
			return err
		}
		if s.cniWorkloads, err = addContainers(s.cniHost, "cni", count); err != nil {
			return err
		}
	}
	if err := s.addLAN(); err != nil {
		return err
	}
	if s.handsOver { // a handover is valid only in the namespace in which it was created
		if err := s.hosts[0].Do(func() (err error) { s.handover, err = handover.New(); return err }); err != nil {
			return err
		}
		s.add(s.handover.Close)
	}
	if s.measured, err = s.launch(ctx, 0); err != nil {
		return err
	}
	if _, err = s.launch(ctx, 1); err != nil {
		return err
	}
	_, err = s.awaitOverlay(ctx)
	if err == nil && s.layout != layoutPlain {
		err = s.addNetworks(ctx)
	}
	if err != nil {
		return err
	}
	if s.containers[1], err = s.hosts[1].Container("far"); err != nil {
		return err
	}
	far, err := s.clients[1].Attach(ctx, api.AttachRequest{NetNS: s.containers[1].Path(), ID: "far", Names: []string{"far"}, Network: s.network(0)})
	if err == nil {
		s.addrs[1] = far.Addresses[0].Addr()
	}
	return err
}

// awaitOverlay waits until the hosts have a link, and returns the name of its overlay.
func (s *denseSite) awaitOverlay(ctx context.Context) (name string, err error) {
	err = poll(ctx, func() (bool, error) {
		r, err := s.clients[0].Report(ctx)
		for _, c := range r.Router.Connections {
			if c.Link.Established {
				name = c.Link.Overlay
			}
		}
		return err != nil || name != "", err
	})
	return name, err
}

func addContainers(host *lab.Host, prefix string, count int) (list []*lab.Namespace, err error) {
	list = make([]*lab.Namespace, count)
	for n := 0; n < count && err == nil; n++ {
		list[n], err = host.Container(fmt.Sprint(prefix, n))
	}
	return list, err
}

// addLAN gives the second host a subnet for which it can be a gateway.
func (s *denseSite) addLAN() error {
	lan, err := s.lab.Host("lan")
	if err != nil {
		return err
	}
	_, err = s.lab.Link(s.hosts[1], lan, lab.LinkConfig{A: netip.MustParsePrefix("192.168.0.1/16")})
	return errors.Join(err, s.hosts[1].Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
}

// launch starts the daemon of a host, and waits until its control socket answers.
func (s *denseSite) launch(ctx context.Context, host int) (*child, error) {
	c := weaverConfig{
		Name: hostPeer(host), Host: s.underlay[host], Peers: []string{s.underlay[1-host].String()},
		Range: netip.MustParsePrefix(scaleRange), Seed: hostPeer(0), Expose: true, DNSListen: "0.0.0.0:53",
		Socket: filepath.Join(s.dir, fmt.Sprintf("host%d.sock", host+1)), program: s.mode.program,
	}
	if s.password {
		c.Password = benchPassword
	}
	s.clients[host] = api.NewClient(c.Socket)
	var files []*os.File
	if host == 0 && s.handover != nil {
		c.Handover, files = true, []*os.File{s.handover}
	}
	return s.startWeaver(ctx, s.hosts[host].Namespace, c, files...)
}

func (s *denseSite) addNetworks(ctx context.Context) error {
	var networks []network.Network
	for n := 0; n < len(s.workloads); n += groupSize {
		networks = append(networks, network.Network{Name: s.network(n)})
	}
	if s.layout == layoutOne {
		networks = []network.Network{{Name: s.network(0), Subnet: netip.MustParsePrefix("10.40.0.0/20")}}
	}
	for _, n := range networks {
		if _, err := s.clients[0].CreateNetwork(ctx, n); err != nil {
			return err
		}
	}
	for i := range 3 {
		r := api.RouteRequest{Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(i), 0}), 24), Network: networks[i%len(networks)].Name}
		err := poll(ctx, func() (bool, error) { // the second host learns of the network by gossip
			_, err := s.clients[1].AddRoute(ctx, r)
			return err == nil, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// network returns the name of a workload's network.
func (s *denseSite) network(workload int) string {
	return map[string]string{layoutMany: fmt.Sprint("net", workload/groupSize), layoutOne: "net0"}[s.layout]
}

// service returns the name of the service of which a workload is a backend, or "".
func (s *denseSite) service(workload int) string {
	if s.layout == layoutPlain || workload%groupSize >= 2 {
		return ""
	}
	return fmt.Sprint("service", workload/groupSize)
}

func (s *denseSite) attach(ctx context.Context, n int) error {
	w := s.workloads[n]
	r := api.AttachRequest{NetNS: w.Path(), ID: w.Name(), Names: []string{w.Name()}, Network: s.network(n), Service: s.service(n), DefaultRoute: s.gateway}
	if s.rules != "" { // the prefix allows the measurements
		peer := s.workloads[n-n%groupSize].Name()
		if s.rules == rulesUnique {
			peer = s.workloads[(n^1)%len(s.workloads)].Name()
		}
		r.AllowFrom, r.AllowTo = scaleRange+","+peer+":5432", scaleRange+","+peer+":80,api.example.com:443"
	}
	_, err := s.clients[0].Attach(ctx, r)
	return err
}

func (s *denseSite) detach(ctx context.Context, n int) error {
	return s.clients[0].Detach(ctx, api.DetachRequest{ID: s.workloads[n].Name()})
}

// runPlugins runs a CNI command for a workload of the baseline, if there is a baseline.
func (s *denseSite) runPlugins(ctx context.Context, command string, n int) (opCost, error) {
	if s.plugins == "" {
		return opCost{}, nil
	}

	plugin := cniPlugin{s.cniHost, filepath.Join(s.plugins, "bridge"), referenceConfig(s.dir)}
	began := time.Now()
	done, err := plugin.call(ctx, command, s.cniWorkloads[n])
	return opCost{millis(time.Since(began)), millis(done.client)}, err
}
