package hostdns

import (
	"cmp"
	"errors"
	"regexp"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/hostresolver"
	"github.com/overweave/overweave/internal/format/textfile"
)

// askingResolved matches the line of an nsswitch.conf file that makes the C library ask systemd-resolved over
// a Unix socket, and ignore resolv.conf.
var askingResolved = regexp.MustCompile(`(?m)^[ \t]*hosts[ \t]*:([^#\n]*[ \t\]])?resolve([ \t\r\[#].*)?$`)

// checkClients returns a problem if the C library does not send its queries to systemd-resolved.
func (f *Feature) checkClients() *problem.Problem {
	const sizeLimit = 64 << 10
	// The C library treats a file that it cannot read as empty.
	resolvConf, _ := textfile.ReadRegular("/etc/resolv.conf", sizeLimit)
	nsswitch, _ := textfile.ReadRegular("/etc/nsswitch.conf", sizeLimit)
	return f.judgeClients(resolvConf, nsswitch)
}

func (f *Feature) judgeClients(resolvConf, nsswitch []byte) *problem.Problem {
	// Only the first server matters, because the C library accepts its NXDOMAIN.
	server := cmp.Or(hostresolver.ParseServers(resolvConf)...)
	switch {
	case hostresolver.IsResolvedStub(server) || askingResolved.Match(nsswitch):
		return nil
	case server.IsLoopback():
		p := problems.HostDNSBypassed.New(f.domain,
			"this host resolves names in %s only if its name server %s forwards them to systemd-resolved", f.domain, server)
		p.Warning = true
		return &p
	}
	return f.problem(problems.HostDNSBypassed, errors.New("neither /etc/resolv.conf nor /etc/nsswitch.conf leads to systemd-resolved"))
}
