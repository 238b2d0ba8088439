package container

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// RewriteHosts writes the container's overlay addresses and the extra entries, each NAME:IP, to its
// /etc/hosts. It then puts a copy in place of the file on the host. The container keeps the
// original mounted, so Docker's later writes go to the copy and cannot undo the change. If the user
// has mounted another file as /etc/hosts, such as the host's own, RewriteHosts does nothing.
func RewriteHosts(c Container, addrs []netip.Prefix, extra []string) error {
	if c.ID == "" || filepath.Base(filepath.Dir(c.HostsPath)) != c.ID { // where Docker has its own
		return nil
	}
	text, err := hostsFile(c, addrs, extra)
	if err != nil {
		return err
	}
	info, err := os.Lstat(c.HostsPath)
	if err == nil && !info.Mode().IsRegular() {
		err = errors.New("not a regular file")
	}
	if err == nil {
		err = os.WriteFile(c.HostsPath, []byte(text), info.Mode())
	}
	if err == nil {
		err = os.Remove(c.HostsPath)
	}
	if err == nil {
		err = os.WriteFile(c.HostsPath, []byte(text), info.Mode())
	}
	if err != nil {
		return fmt.Errorf("rewriting %s: %w", c.HostsPath, err)
	}
	return nil
}

// ownHosts are the entries of each container for itself.
const ownHosts = `127.0.0.1       localhost
::1             ip6-localhost ip6-loopback
fe00::0         ip6-localnet
ff00::0         ip6-mcastprefix
ff02::1         ip6-allnodes
ff02::2         ip6-allrouters
`

// hostsFile returns the file /etc/hosts for a container.
func hostsFile(c Container, addrs []netip.Prefix, extra []string) (string, error) {
	var b strings.Builder
	b.WriteString("# created by Weave - BEGIN\n# this container\n")
	names := strings.TrimSpace(c.FQDN() + " " + strings.SplitN(c.Hostname, ".", 2)[0])
	for _, addr := range addrs {
		fmt.Fprintf(&b, "%-15s %s\n", addr.Addr(), names)
	}
	b.WriteString("\n# from --add-host\n")
	for _, entry := range extra {
		name, text, _ := strings.Cut(entry, ":")
		addr, err := netip.ParseAddr(text)
		if err != nil || name == "" || slices.ContainsFunc([]byte(name), func(c byte) bool { return c <= ' ' }) {
			return "", fmt.Errorf("invalid value of --add-host, want NAME:IP: %q", entry)
		}
		fmt.Fprintf(&b, "%-15s %s\n", addr, name)
	}
	b.WriteString("\n# local names\n" + ownHosts + "# created by Weave - END\n")
	return b.String(), nil
}
