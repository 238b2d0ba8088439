package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
)

// The indexes of the hosts that have a role.
const (
	measuredHost  = 0
	neighbourHost = 1 // makes the changes that arrive from another host
)

// A breadthSite is a cluster of real daemons on one switch. The measured host has all workloads, and
// one more peer announces the rest of the cluster; see startOthers.
type breadthSite struct {
	group
	in      breadthInput
	random  *rand.Rand
	program string

	lab       *lab.Lab
	dir       string
	lan       *lab.Switch
	joined    int // the number of hosts on the switch
	hosts     []*siteHost
	template  weaverConfig  // what all daemons have in common
	earlier   time.Duration // the CPU time of the measured host's previous daemons
	gateway   netip.Addr    // the measured host's address on the overlay
	workloads []*lab.Namespace
	addrs     []netip.Addr   // of the workloads
	spare     *lab.Namespace // not attached between cycles

	// The state of single cycles.
	guest   *siteHost // the host that joins and leaves
	watcher *child
	cni     cniSite
}

type siteHost struct {
	*lab.Host
	config weaverConfig
	daemon *child
}

func (h *siteHost) client() *api.Client { return api.NewClient(h.config.Socket) }

// newBreadthSite returns a site that runs a weaver command. If program is empty, it builds the checkout.
func newBreadthSite(in breadthInput, program string) *breadthSite {
	return &breadthSite{in: in, random: in.random(), program: program}
}

func (s *breadthSite) about() string {
	return fmt.Sprintf("weaver: %d workloads, %d peers, %s", s.in.count(usualWorkloads), s.in.count(usualPeers), s.in.aboutCluster())
}

func (s *breadthSite) cpu() time.Duration {
	return s.earlier + processCPU(s.hosts[measuredHost].daemon.Pid)
}

func (s *breadthSite) file(name string) string { return filepath.Join(s.dir, name) }

func (s *breadthSite) open(ctx context.Context) (err error) {
	if s.lab, s.dir, err = s.openLab(); err != nil {
		return err
	}
	if s.lan, err = s.lab.Switch("lan"); err != nil {
		return err
	}
	if s.program == "" {
		s.program = s.file("weaver")
		if err := goBuild(ctx, "", "examples/weaver", s.program); err != nil {
			return err
		}
	}

	// The other daemons come last. They then fetch the finished cluster, and need not follow each step.
	for _, step := range []func(context.Context) error{s.startMeasured, s.announceCluster, s.attachWorkloads, s.startPeers} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// addHost connects a new host to the switch, and prepares the configuration of its daemon.
func (s *breadthSite) addHost() (*siteHost, error) {
	index := s.joined
	s.joined++
	name := fmt.Sprint("host", index)
	host, err := s.lab.Host(name)
	if err != nil {
		return nil, err
	}

	c := s.template
	c.Name = hostPeer(index)
	c.Host = netip.AddrFrom4([4]byte{10, 99, byte((index + 1) >> 8), byte(index + 1)})
	c.Socket = s.file(name + ".sock")
	c.passwordFile = s.file(name + ".password")
	if index != measuredHost {
		c.Peers = []string{s.hosts[measuredHost].config.Host.String()}
	}

	_, err = s.lan.Join(host, netip.PrefixFrom(c.Host, 16))
	return &siteHost{Host: host, config: c}, errors.Join(err, os.WriteFile(c.passwordFile, []byte(benchPassword), 0o600))
}

func (s *breadthSite) launch(ctx context.Context, h *siteHost) (err error) {
	// After a failure, h.daemon must still name a process.
	daemon, err := s.startWeaver(ctx, h.Namespace, h.config)
	if err == nil {
		h.daemon = daemon
	}
	return err
}

// startMeasured creates the operator's key, and starts the measured daemon.
func (s *breadthSite) startMeasured(ctx context.Context) error {
	var err error
	if s.spare, err = s.addNamespace("spare"); err != nil {
		return err
	}
	key, err := s.spare.Command(ctx, s.program, "operator-key", s.file("operator.pem")).Output()
	if err != nil {
		return fmt.Errorf("create the operator's key: %w", err)
	}

	s.template = weaverConfig{Range: netip.MustParsePrefix(scaleRange), Seed: hostPeer(measuredHost), Expose: true, defaultDNS: true, program: s.program}
	if err := s.template.operator.UnmarshalText([]byte(strings.TrimSpace(string(key)))); err != nil {
		return err
	}

	return s.addDaemon(ctx)
}

// startPeers starts the remaining daemons. The peer that announces the cluster counts as one of the peers.
func (s *breadthSite) startPeers(ctx context.Context) error {
	for range s.in.count(usualPeers) - 1 {
		if err := s.addDaemon(ctx); err != nil {
			return err
		}
	}

	for _, h := range s.hosts {
		if err := s.awaitCluster(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

func (s *breadthSite) addDaemon(ctx context.Context) error {
	h, err := s.addHost()
	if err != nil {
		return err
	}
	s.hosts = append(s.hosts, h)
	return s.launch(ctx, h)
}

// addNamespace returns a namespace without links.
func (s *breadthSite) addNamespace(name string) (*lab.Namespace, error) {
	host, err := s.lab.Host(name)
	if err != nil {
		return nil, err
	}
	return host.Namespace, nil
}

// announceCluster starts the peer that stands in for the rest of the cluster, and waits until the
// measured daemon has heard all of it.
func (s *breadthSite) announceCluster(ctx context.Context) error {
	h, err := s.addHost()
	if err != nil {
		return err
	}
	config := othersConfig{Input: s.in, Listen: ":6783", Target: h.config.Peers[0], Operator: s.template.operator}
	others, err := s.start(context.WithoutCancel(ctx), h.Namespace, "others", config, "")
	if err != nil {
		return err
	}

	stop := context.AfterFunc(ctx, func() { _ = others.Kill() })
	defer stop()
	if err := others.next(&struct{}{}); err != nil {
		return err
	}
	return s.awaitCluster(ctx, s.hosts[measuredHost])
}

// awaitCluster waits until a host knows the whole cluster.
func (s *breadthSite) awaitCluster(ctx context.Context, h *siteHost) error {
	return poll(ctx, func() (bool, error) {
		// The reports count towards the cost of a start, so ask only a quiet daemon.
		if err := awaitQuiet(ctx, func() time.Duration { return processCPU(h.daemon.Pid) }, quietWindow); err != nil {
			return true, err
		}
		r, err := h.client().ReportOf(ctx, api.Query{Services: true, Networks: true, Routes: true})
		if err != nil {
			return true, err
		}

		if r.DNS == nil || r.Networks == nil {
			return false, errors.New("the daemon knows no names or networks yet")
		}

		err = s.in.checkCluster(r.DNS.Table.Live, usableServices(r.Services), len(r.Networks.Networks), len(r.Routes))
		return err == nil, err
	})
}

// A workloadPlan says where one of a host's workloads belongs.
type workloadPlan struct {
	name, network, service string
	allowed                string // the rules of both access lists; empty for no lists
}

// workloads returns the plan of a full host. Each ten workloads share a service with two backends, and
// three of them have access lists. Every other ten, starting with the second, are in a named network.
func (in breadthInput) workloads() []workloadPlan {
	names, networks := in.labels("app", usualWorkloads), in.networks()
	plans := make([]workloadPlan, len(names))
	for i, name := range names {
		group, position := i/groupSize, i%groupSize
		p := workloadPlan{name: name}
		if group%2 == 1 {
			p.network = networks[group/2%len(networks)]
		}
		if position < 2 {
			p.service = fmt.Sprint("local", group)
		}
		if position >= 7 {
			p.allowed = names[i-position] + ":5432," + names[i-1] + ":80"
		}
		plans[i] = p
	}
	return plans
}

func (s *breadthSite) attachWorkloads(ctx context.Context) error {
	for _, p := range s.in.workloads() {
		ns, err := s.addNamespace(p.name)
		if err != nil {
			return err
		}
		s.workloads = append(s.workloads, ns)

		attached, err := s.hosts[measuredHost].client().Attach(ctx, api.AttachRequest{
			NetNS: ns.Path(), ID: p.name, Names: []string{p.name}, Network: p.network, Service: p.service, AllowFrom: p.allowed, AllowTo: p.allowed,
			Resolver: true,
		})
		if err != nil {
			return fmt.Errorf("attach %s: %w", p.name, err)
		}
		s.addrs = append(s.addrs, attached.Addresses[0].Addr())
		s.gateway = cmp.Or(s.gateway, attached.Resolver)
	}
	return nil
}
