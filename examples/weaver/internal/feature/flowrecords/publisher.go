package flowrecords

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/node"
)

const (
	// publishInterval is how often attachments are compared with the directory. Docker's endpoints
	// and the host's own addresses change without calling a hook.
	publishInterval = 500 * time.Millisecond
	maxName         = 253 // as in DNS and Kubernetes
)

var dockerID = regexp.MustCompile(`^[0-9a-f]{64}$`)

// publisher keeps the directory entries of this host's addresses up to date.
type publisher struct {
	core      Daemon
	directory *directory
	container func(ctx context.Context, id string) (name, compose string)
	exports   bool
	unknown   chan string // IDs of Docker containers to inspect

	mu        sync.Mutex
	published map[netip.Addr]listing
	docker    map[string]*flowlog.Identity // by container ID; nil while Docker is being asked
}

func newPublisher(s Daemon, d *directory, container func(context.Context, string) (string, string), exports bool) *publisher {
	p := &publisher{
		core: s, directory: d, container: container, exports: exports, unknown: make(chan string, 256),
		published: map[netip.Addr]listing{}, docker: map[string]*flowlog.Identity{},
	}
	// A container may connect and exit before the next comparison.
	s.Hook(node.Hooks{Admit: func(_ context.Context, w node.Workload) error {
		att := s.Attachments().Describe(w)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.set(att.Addresses, listing{Identity: p.identify(att)})
		return nil
	}})
	return p
}

// publish compares the directory with the attachments and the host's addresses.
func (p *publisher) publish() {
	own := p.core.HostAddresses()
	p.mu.Lock()
	defer p.mu.Unlock()
	addrs, containers := map[netip.Addr]bool{}, map[string]bool{}
	keep := func(list []netip.Prefix, l listing) {
		p.set(list, l)
		for _, prefix := range list {
			addrs[prefix.Addr()] = true
		}
	}
	keep(own, listing{IsHost: true})
	for _, att := range p.core.Attachments().List() {
		keep(att.Addresses, listing{Identity: p.identify(att)})
		containers[cmp.Or(att.Container, att.ID)] = true
	}
	maps.DeleteFunc(p.docker, func(id string, _ *flowlog.Identity) bool { return !containers[id] })
	for addr := range p.published {
		if !addrs[addr] {
			delete(p.published, addr)
			p.directory.withdraw(addr)
		}
	}
}

// set publishes addresses whose listing has changed. The caller holds mu.
func (p *publisher) set(list []netip.Prefix, l listing) {
	self := p.core.Router().Self()
	l.Host, l.Exports = cmp.Or(self.Nickname, self.Name.String()), p.exports
	for _, text := range []*string{&l.Name, &l.Namespace, &l.Compose, &l.Host} {
		*text = strings.ToValidUTF8((*text)[:min(len(*text), maxName)], "")
	}
	for _, prefix := range list {
		if addr := prefix.Addr(); p.published[addr] != l {
			p.published[addr] = l
			p.directory.add(addr, l)
		}
	}
}

// identify names an attachment. The name is empty until Docker has described its container, because a
// change of name would mean that another container has taken the address. The caller holds mu.
func (p *publisher) identify(att api.Attachment) flowlog.Identity {
	if att.Pod != nil {
		return flowlog.Identity{Name: att.Pod.Name, Namespace: att.Pod.Namespace}
	}
	id := cmp.Or(att.Container, att.ID)
	if dockerID.MatchString(id) {
		found, asked := p.docker[id]
		if !asked {
			select {
			case p.unknown <- id:
				p.docker[id] = nil
			default: // the next comparison asks again
			}
		}
		if found == nil {
			return flowlog.Identity{}
		}
		id = id[:12]
		if found.Name != "" {
			return *found
		}
	}
	if len(att.Names) > 0 {
		domain := "." + strings.Trim(p.core.Config().DNSDomain, ".")
		return flowlog.Identity{Name: strings.TrimSuffix(strings.TrimSuffix(att.Names[0], "."), domain)}
	}
	if _, err := netip.ParseAddr(id); err == nil { // an endpoint of a Docker network without a container yet
		return flowlog.Identity{}
	}
	return flowlog.Identity{Name: id}
}

// inspect asks Docker about new containers. Docker may be slow, so this has its own goroutine.
func (p *publisher) inspect(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case id := <-p.unknown:
			name, compose := p.container(ctx, id)
			p.mu.Lock()
			p.docker[id] = &flowlog.Identity{Name: name, Compose: compose}
			p.mu.Unlock()
			p.publish()
		}
	}
}
