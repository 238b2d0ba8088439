// Package netnsdns points the programs in a named network namespace at the overlay's DNS server. It writes
// files below /etc/netns/NAME, which "ip netns exec" mounts over the files in /etc; see ip-netns(8).
package netnsdns

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/resolvconf"
)

// Etc is the directory with the system's configuration, which is "/etc" outside of tests.
type Etc string

// marker starts the first line of our files. The quoted ID of the attachment follows.
const marker = "# Written by weaver attach --dns for "

const (
	resolvConf = "resolv.conf"
	nsswitch   = "nsswitch.conf"
)

// Name returns the name that "ip netns" has for the namespace at path, or "" if it has no name.
func Name(path string) string {
	if dir, name := filepath.Split(path); dir == "/run/netns/" || dir == "/var/run/netns/" {
		return name
	}
	return ""
}

func (e Etc) path(name, file string) string { return filepath.Join(string(e), "netns", name, file) }

// Check returns an error if Write would overwrite a resolv.conf that belongs to the administrator.
func (e Etc) Check(name string) error {
	if path := e.path(name, resolvConf); isForeign(path) {
		return fmt.Errorf("%s already exists; remove it, or add the name server yourself", path)
	}
	return nil
}

// Write configures the namespace with a name to use the resolver and the domain of an attachment.
func (e Etc) Write(name string, att api.Attachment) error {
	if err := e.Check(name); err != nil {
		return err
	}
	files, err := resolvconf.Files(os.DirFS(string(e)), att.Resolver, att.Domain)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(e.path(name, ""), 0o755); err != nil {
		return err
	}
	header := marker + strconv.Quote(att.ID) + "\n"
	for file, content := range files {
		path := e.path(name, file)
		if isForeign(path) {
			continue
		}
		// The file is rewritten in place, because running programs have it mounted.
		if err := os.WriteFile(path, append([]byte(header), content...), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// Remove removes the files that Write has written for the namespace with the given name, or for the
// attachment with the given ID. The namespace need not exist any more.
func (e Etc) Remove(name, id string) (err error) {
	dirs, _ := os.ReadDir(e.path("", "")) // most hosts do not have the directory
	for _, dir := range dirs {
		prefix := marker + strconv.Quote(id) + "\n"
		if dir.Name() == name {
			prefix = marker
		}
		for _, file := range []string{nsswitch, resolvConf} {
			path := e.path(dir.Name(), file)
			if text, _ := os.ReadFile(path); strings.HasPrefix(string(text), prefix) {
				err = errors.Join(err, os.Remove(path))
				_ = os.Remove(filepath.Dir(path)) // it fails unless the directory is empty
			}
		}
	}
	return err
}

func isForeign(path string) bool {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return false
	}
	text, _ := os.ReadFile(path) // a file that cannot be read is not ours
	return !strings.HasPrefix(string(text), marker)
}
