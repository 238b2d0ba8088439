package hostdns

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/textfile"
)

// stubs are the addresses on which systemd-resolved listens.
var stubs = []netip.Addr{netip.MustParseAddr("127.0.0.53"), netip.MustParseAddr("127.0.0.54")}

// checkClients returns a problem if the C library does not send its queries to systemd-resolved.
func (f *Feature) checkClients() *problem.Problem {
	const sizeLimit = 64 << 10
	// The C library treats a file that it cannot read as empty.
	resolvConf, _ := textfile.ReadRegular("/etc/resolv.conf", sizeLimit)
	nsswitch, _ := textfile.ReadRegular("/etc/nsswitch.conf", sizeLimit)
	return f.judgeClients(resolvConf, nsswitch)
}

func (f *Feature) judgeClients(resolvConf, nsswitch []byte) *problem.Problem {
	server := firstNameServer(resolvConf)
	switch {
	case slices.Contains(stubs, server) || usesNSSResolve(nsswitch):
		return nil
	case server.IsLoopback():
		p := problems.HostDNSBypassed.New(f.domain,
			"this host resolves names in %s only if its name server %s forwards them to systemd-resolved", f.domain, server)
		p.Warning = true
		return &p
	}
	return f.problem(problems.HostDNSBypassed, errors.New("neither /etc/resolv.conf nor /etc/nsswitch.conf leads to systemd-resolved"))
}

// firstNameServer returns the first server in a resolv.conf file, or zero. The later servers do not matter,
// because the C library accepts NXDOMAIN from the first server.
func firstNameServer(resolvConf []byte) netip.Addr {
	for line := range bytes.Lines(resolvConf) {
		if fields := strings.Fields(string(line)); len(fields) > 1 && fields[0] == "nameserver" {
			if addr, err := netip.ParseAddr(fields[1]); err == nil {
				return addr
			}
		}
	}
	return netip.Addr{}
}

// usesNSSResolve reports whether an nsswitch.conf file looks up hosts with systemd-resolved's NSS module.
func usesNSSResolve(nsswitch []byte) bool {
	for line := range bytes.Lines(nsswitch) {
		text, _, _ := strings.Cut(string(line), "#")
		if database, sources, _ := strings.Cut(text, ":"); strings.TrimSpace(database) == "hosts" {
			return slices.Contains(strings.Fields(strings.ReplaceAll(sources, "[", " [")), "resolve")
		}
	}
	return false
}
