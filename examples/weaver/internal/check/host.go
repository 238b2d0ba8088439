package check

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
)

// checkFiles checks that the daemon can write its files.
func checkFiles(_ context.Context, c *Config) []Result {
	if c.DBPrefix == "" {
		return []Result{{Check: "files", State: OK, Text: "the daemon stores no state"}}
	}
	dir := filepath.Dir(c.DBPrefix + "x")
	info, err := os.Stat(dir)
	for errors.Is(err, fs.ErrNotExist) && dir != "/" { // it will be created
		dir = filepath.Dir(dir)
		info, err = os.Stat(dir)
	}
	var disk unix.Statfs_t
	const least = 16 << 20
	switch {
	case err != nil:
	case !info.IsDir():
		err = fmt.Errorf("%s is not a directory", dir)
	default:
		if err = unix.Access(dir, unix.W_OK); err == nil {
			err = unix.Statfs(dir, &disk)
		}
		if err == nil && disk.Bavail*uint64(disk.Bsize) < least {
			err = errors.New("the disk is full")
		}
	}
	if err != nil {
		return []Result{{Check: "files", State: Failed, Text: fmt.Sprintf("cannot write to %s: %v; choose another location with --db-prefix", c.DBPrefix, err)}}
	}
	return []Result{{Check: "files", State: OK, Text: c.DBPrefix + " is writable"}}
}

// checkPorts checks that the ports of the daemon are free.
func checkPorts(_ context.Context, c *Config) (list []Result) {
	peers, tunnels, dns := fmt.Sprintf(":%d", c.Port), fmt.Sprintf(":%d", c.Port+1), "4"
	if c.Host.IsValid() {
		peers = netip.AddrPortFrom(c.Host, c.Port).String()
	}
	resolver := c.DNSListen
	if strings.HasPrefix(resolver, "[") {
		dns = ""
	}
	if resolver == eachAddress || resolver == overlayip.ResolverOnBridges || resolver == overlayip.ResolverWildcard {
		shares := resolver != overlayip.ResolverWildcard && hostnet.CheckDNSSharing() == nil
		resolver = eachAddress
		if shares || canBindNewAddress() {
			resolver = "" // the daemon leaves the addresses that are in use to their servers
		}
	}
	if _, err := device.Lookup(fmt.Sprintf("vxlan-%d", c.Port+1)); err == nil {
		tunnels = "" // that of a stopped daemon, which the next one uses
	}
	for _, p := range []struct {
		network, address, flag, purpose string
		state                           State
	}{
		{"tcp", peers, "--port", "for peers", Failed},
		{"udp", peers, "--port", "for overlay traffic", Failed},
		{"udp4", tunnels, "--port", "for kernel tunnels", Warning},
		{"udp" + dns, resolver, "--dns-listen-address", "for DNS", Failed},
		{"tcp" + dns, resolver, "--dns-listen-address", "for DNS", Failed},
	} {
		if p.address == "" {
			continue
		}
		err := tryPort(p.network, p.address)
		if err == nil {
			continue
		}
		if errors.Is(err, unix.EADDRNOTAVAIL) && p.purpose == "for DNS" {
			list = append(list, Result{Check: "ports", State: Warning, Text: "the DNS server will wait until this host has the address in " + p.address})
			continue
		}
		advice := "choose another with " + p.flag
		if p.purpose == "for DNS" && p.address == eachAddress {
			advice = "bind that server to specific addresses, or use --no-dns"
		}
		if errors.Is(err, fs.ErrPermission) {
			advice = "run this command as root"
		}
		if holder, _ := errors.AsType[listeners.InUseError](err); holder.Program == "weaver" { // the programs have the same name
			// "weave stop" would be bad advice, because an orderly stop leaves unencrypted flows behind.
			advice = "if that is Weave Net, take its place with --replace-weave-net"
		}
		text := fmt.Sprintf("%s port %s %s: %v; %s", strings.ToUpper(p.network[:3]), p.address[strings.LastIndexByte(p.address, ':')+1:], p.purpose, err, advice)
		list = append(list, Result{Check: "ports", State: p.state, Text: text, Fix: commandsIn(text)})
	}
	if len(list) == 0 {
		list = append(list, Result{Check: "ports", State: OK, Text: "all required ports are free"})
	}
	return list
}

// eachAddress is the value of Config.DNSListen for the default. The daemon then binds the host's addresses one by
// one, or only the bridges' addresses if the host has its own resolver. Either way it needs port 53 only on the
// overlay, and not even there if it can share the port.
const eachAddress = ":53"

// canBindNewAddress reports whether port 53 will be free on the host's future address on the overlay. A server
// on the wildcard address blocks every address, including the documentation address that is bound here.
func canBindNewAddress() bool {
	probe, err := dnsserver.ListenAhead("192.0.2.53:53")
	return err == nil && probe.Close() == nil
}

// tryPort listens for a moment.
func tryPort(network, address string) error {
	socket, err := listeners.Open(network, address)
	if err == nil {
		return socket.Close()
	}
	if errors.Is(err, unix.EADDRINUSE) {
		port, _ := strconv.Atoi(address[strings.LastIndexByte(address, ':')+1:])
		return listeners.InUse(network[:3], uint16(port))
	}
	return err
}

// checkBridge checks that the name of the bridge is not that of another device.
func checkBridge(_ context.Context, c *Config) []Result {
	links, err := device.Links()
	if err != nil {
		return []Result{{Check: "bridge", State: Failed, Text: err.Error()}}
	}
	for _, l := range links {
		if l.Name == c.Bridge && l.Kind != "bridge" && l.Kind != "openvswitch" {
			return []Result{{
				Check: "bridge", State: Failed, Text: fmt.Sprintf("device %s is a %s, not a bridge; choose another name with --weave-bridge", l.Name, l.Kind),
			}}
		}
	}
	return []Result{{Check: "bridge", State: OK, Text: "the name " + c.Bridge + " is available"}}
}

// checkRange checks that the host does not use the address ranges for other networks.
func checkRange(_ context.Context, c *Config) (list []Result) {
	if len(c.ranges()) == 0 {
		return []Result{{Check: "range", State: OK, Text: "address allocation is disabled"}}
	}
	for _, r := range c.ranges() {
		state, text := OK, r.String()+" does not overlap with any route"
		switch route, err := device.Overlap(r, c.Bridge); {
		case err != nil:
			state, text = Failed, err.Error()
		case route != "" && c.AllowOverlap:
			state, text = Warning, fmt.Sprintf("%s overlaps with this host's route to %s; containers cannot reach that network", r, route)
		case route != "":
			state, text = Failed, fmt.Sprintf("%s overlaps with this host's route to %s; choose another --ipalloc-range on all hosts", r, route)
		}
		list = append(list, Result{Check: "range", State: state, Text: text})
	}
	return list
}
