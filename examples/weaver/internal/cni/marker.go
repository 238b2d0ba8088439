package cni

import (
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
)

// defaultDataDir is next to the directories of host-local and of the runtimes' cached results.
const defaultDataDir = "/var/lib/cni/weaver"

// markerSuffix tells the markers from other files. A configuration may give host-local the same directory.
const markerSuffix = ".weaver"

// A marker is the path of an empty file, which exists while a delegate may hold addresses for an
// attachment. A delegate's error does not say whether anything is left to release, so DEL asks the
// marker. The daemon's record would not do, because it ends soon after the container's namespace.
type marker string

func (n network) markerDir() string { return filepath.Join(n.dataDir, n.Name) }

func (n network) marker(container, iface string) marker {
	return marker(filepath.Join(n.markerDir(), url.QueryEscape(container+"/"+iface)+markerSuffix))
}

// marked returns "CONTAINER/INTERFACE" for each of the network's markers.
func (n network) marked() (names []string, err error) {
	files, err := os.ReadDir(n.markerDir())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	for _, f := range files {
		escaped, ours := strings.CutSuffix(f.Name(), markerSuffix)
		name, invalid := url.QueryUnescape(escaped)
		if ours && invalid == nil {
			names = append(names, name)
		}
	}
	return names, err
}

func (m marker) exists() bool {
	_, err := os.Stat(string(m))
	return err == nil
}

func (m marker) create() error {
	if err := os.MkdirAll(filepath.Dir(string(m)), 0o700); err != nil {
		return err
	}
	return os.WriteFile(string(m), nil, 0o600)
}

func (m marker) remove() error {
	if !m.exists() {
		return nil
	}
	return os.Remove(string(m))
}
