package problems

import "github.com/overweave/overweave/fastdp/node/problem"

// HostDNSNoAddress and the other variables are the reasons why --host-dns has no effect.
var (
	HostDNSNoAddress = problem.Kind{
		Code:    "host-dns-no-address",
		Meaning: "The host cannot resolve container names, because it has no address on the overlay",
		Remedy:  `run "weaver expose", or launch the daemon with --expose`,
	}
	HostDNSNoResolved = problem.Kind{
		Code:    "host-dns-no-resolved",
		Meaning: "The host cannot resolve container names, because the daemon cannot reach systemd-resolved",
		Remedy:  "start systemd-resolved (systemctl enable --now systemd-resolved), or launch the daemon without --host-dns",
	}
	HostDNSFailed = problem.Kind{
		Code:    "host-dns-failed",
		Meaning: "systemd-resolved refuses the daemon's settings, or gets no response from the daemon's DNS server",
		Remedy:  `run "weaver check" and "resolvectl status", and read the log of systemd-resolved`,
	}
	HostDNSFallback = problem.Kind{
		Code:    "host-dns-fallback",
		Meaning: "The domain is not registered, because systemd-resolved would stop using its fallback servers, and it has no other servers",
		Remedy:  "set DNS= in /etc/systemd/resolved.conf, or an empty FallbackDNS= if the host needs no other names, and restart systemd-resolved",
	}
	HostDNSBypassed = problem.Kind{
		Code:    "host-dns-bypassed",
		Meaning: "systemd-resolved resolves container names, but the host's programs do not query it",
		Remedy:  "link /etc/resolv.conf to /run/systemd/resolve/stub-resolv.conf, or add nss-resolve to the hosts line of /etc/nsswitch.conf",
	}
)
