// Package resolvconf points the programs in a namespace at a DNS server.
//
// A resolv.conf file is not enough for programs that share the host's file system. Their C library
// may ask systemd-resolved, nscd or Avahi through a Unix socket instead, and these services resolve names
// in the host's network namespace. The overlay's names are then unknown, an outside name that an access
// list allows opens no address, and every other outside name still resolves.
//
// Start the program in new network and mount namespaces, and let it wait until [Mount] has returned:
//
//	w, err := n.Attach(ctx, node.Request{NetNS: strconv.Itoa(pid), Network: "shop"})
//	err = resolvconf.Mount(pid, w.Resolver, w.Domain)
//
// If another program does the mounting, as "ip netns exec" does, write the result of [Files] where that
// program expects it.
package resolvconf

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// hostsLine matches the line of nsswitch.conf that lists the sources of host names, and captures the sources.
var hostsLine = regexp.MustCompile(`(?m)^[ \t]*hosts[ \t]*:([^#\n]*).*$`)

// Files returns the contents of the files that must replace files in /etc, by name. etc is the directory
// that the programs would otherwise see, such as os.DirFS("/etc"). domain is the search domain, and may be empty.
//
// The result has "resolv.conf", and also "nsswitch.conf" if etc's version of that file would bypass the
// server. No file keeps the C library from asking nscd; only [Mount] does.
func Files(etc fs.FS, server netip.Addr, domain string) (map[string][]byte, error) {
	if !server.IsValid() {
		return nil, errors.New("resolvconf: no name server; the workload cannot reach a DNS server on port 53 of its host")
	}
	if strings.ContainsFunc(domain, unicode.IsSpace) {
		return nil, fmt.Errorf("resolvconf: invalid domain %q", domain)
	}
	resolvConf := fmt.Appendf(nil, "nameserver %s\n", server)
	if domain != "" {
		resolvConf = fmt.Appendf(resolvConf, "search %s\n", domain)
	}
	files := map[string][]byte{"resolv.conf": resolvConf}
	nsswitch, err := fs.ReadFile(etc, "nsswitch.conf")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("resolvconf: %w", err)
	}
	if slices.ContainsFunc(hostsLine.FindAllSubmatch(nsswitch, -1), func(m [][]byte) bool { return bypassesDNS(string(m[1])) }) {
		files["nsswitch.conf"] = hostsLine.ReplaceAllLiteral(nsswitch, []byte("hosts: files dns"))
	}
	return files, nil
}

// bypassesDNS reports whether the sources on a hosts line lack DNS, or include a service of the host.
func bypassesDNS(line string) bool {
	sources := strings.FieldsFunc(line, func(r rune) bool { return unicode.IsSpace(r) || r == '[' || r == ']' })
	isService := func(source string) bool { return source == "resolve" || strings.HasPrefix(source, "mdns") }
	return !slices.Contains(sources, "dns") || slices.ContainsFunc(sources, isService)
}

// Mount makes the processes in the mount namespace of a process use a DNS server. It mounts the result of
// [Files] over the files in /etc, and an empty file system over /run, which hides the sockets of
// nscd, systemd-resolved, D-Bus and the host's other services. The mounts end with the namespace.
//
// Call Mount before the process runs its program, and do not give that program the privilege to unmount. Mount
// refuses a process in the caller's own mount namespace. It works only on Linux, and needs CAP_SYS_ADMIN
// and CAP_SYS_CHROOT.
func Mount(pid int, server netip.Addr, domain string) error {
	if err := mount(pid, server, domain); err != nil {
		return fmt.Errorf("set the name server of process %d: %w", pid, err)
	}
	return nil
}
