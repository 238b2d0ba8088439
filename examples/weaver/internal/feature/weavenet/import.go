package weavenet

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
)

// ImportAuto makes a new peer search for the data file in the usual places of Weave Net.
const ImportAuto = "auto"

// defaultWeaveNetFile is the path of the data file on a host that had none.
const defaultWeaveNetFile = "/var/lib/weave/weavedata.db"

// weaveNetFiles are patterns for the data file of Weave Net 2.8: on Kubernetes, as a Docker plugin, and in the volume of the
// container weavedb if it was started by the weave command.
var weaveNetFiles = []string{
	"/var/lib/weave/weave-netdata.db",
	defaultWeaveNetFile,
	"/weavedb/weave-netdata.db",
	"/weavedb/weavedata.db",
	"/var/lib/docker/volumes/*/_data/weavedata.db",
}

// dataFile is the contents of a data file of Weave Net.
type dataFile struct {
	file string
	nodeext.Allocations
}

// findWeaveNet returns the most recently written data file, "" if there is none.
func findWeaveNet(patterns []string) (newest string) {
	var written time.Time
	for _, path := range matching(patterns) {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.ModTime().After(written) {
			newest, written = path, info.ModTime()
		}
	}
	return newest
}

// matching returns the files that match any of some valid patterns.
func matching(patterns []string) (paths []string) {
	for _, pattern := range patterns {
		found, _ := filepath.Glob(pattern)
		paths = append(paths, found...)
	}
	return paths
}

// RemoveFiles deletes Weave Net's data files from their standard locations, so that a new peer does
// not import them.
func RemoveFiles() error {
	var errs []error
	for _, path := range matching(weaveNetFiles) {
		errs = append(errs, os.Remove(path))
	}
	return errors.Join(errs...)
}

// A fileReader is readWeaveNet or readRunning.
type fileReader func(file string) (dataFile, error)

// readWeaveNet loads a data file of Weave Net.
func readWeaveNet(file string) (w dataFile, err error) {
	w.file = file
	if w.Saved, err = ipam.ReadWeaveNet(file); err == nil {
		w.Peer, w.Range, err = w.Saved.Origin()
	}
	return w, err
}

// importWeaveNet returns the data of Weave Net to import. There is none if the peer has data of its own.
// It loads a data file with read.
func importWeaveNet(c core.Config, from string, s nodeext.State, read fileReader) (w dataFile, err error) {
	if c.DBPrefix == "" {
		return w, nil
	}
	own, err := c.Files().HasAllocations()
	switch {
	case own || err != nil:
		return w, err
	case from == "":
		return w, nil
	case from == ImportAuto:
		return findImport(c, s.ShortID() != 0, lastFile(s), read), nil
	}

	if w, err = openWeaveNet(c, from, read); err != nil {
		return w, fmt.Errorf("--import: %w", err)
	}
	return w, nil
}

// findImport searches the usual places for data to import. hasRun says whether this peer has run before.
func findImport(c core.Config, hasRun bool, last fileRecord, read fileReader) dataFile {
	// The file may belong to another daemon on this host, and a peer that has run before is not new.
	if c.Bridge != hostnet.DefaultBridge || (hasRun && !last.Current) {
		return dataFile{}
	}

	file := findWeaveNet(append([]string{last.File}, weaveNetFiles...))
	if file == "" {
		return dataFile{}
	}

	w, err := openWeaveNet(c, file, read)
	if err != nil {
		c.Log.Warn("Weave Net data not imported", "file", file, "err", err)
		return dataFile{}
	}
	return w
}

// openWeaveNet loads a data file of Weave Net, and checks whether it matches the configuration.
func openWeaveNet(c core.Config, file string, read fileReader) (dataFile, error) {
	w, err := read(file)
	if err != nil {
		return w, err
	}
	return w, w.check(c)
}

// check returns an error if the data does not match the configuration.
func (w dataFile) check(c core.Config) error {
	switch {
	case w.Peer == 0:
		return fmt.Errorf("%s has no address ring", w.file)
	case c.Name != 0 && c.Name != w.Peer:
		return fmt.Errorf("%s belongs to peer %s, but --name is %s", w.file, w.Peer, c.Name)
	case c.Range.IsValid() && c.Range != w.Range:
		return fmt.Errorf("%s uses the address range %s; start with --ipalloc-range %[2]s", w.file, w.Range)
	}
	return nil
}

// importInto stores the data of Weave Net in the peer's own files.
func (w dataFile) importInto(to ipam.Store, s nodeext.State, log *slog.Logger) error {
	if w.Saved.State == nil {
		return nil
	}
	known, err := s.Addresses()
	if err != nil {
		return err
	}
	for i, h := range w.Saved.Holdings { // Downgrade has given the addresses of pods to their containers
		for id, addrs := range known {
			if overlayip.ParseOwner(id).Container == h.Owner && overlayip.Has(addrs, h.Addr.Addr()) {
				w.Saved.Holdings[i].Owner = id
			}
		}
	}
	if err := to.Commit(ipam.Change{State: w.Saved.State, Put: w.Saved.Holdings}); err != nil {
		return err
	}
	log.Info("Weave Net data imported", "file", w.file, "peer", w.Peer, "range", w.Range, "addresses", len(w.Saved.Holdings))
	return s.Set(keyWeaveNet, fileRecord{File: w.file})
}

// asImport returns the data in the form in which the core takes it over, or nil if there is no data.
func (w dataFile) asImport(s nodeext.State, log *slog.Logger) *nodeext.Import {
	if w.Saved.State == nil {
		return nil
	}
	last := lastFile(s)
	return &nodeext.Import{
		Allocations: w.Allocations,
		Commit:      func(to ipam.Store) error { return w.importInto(to, s, log) },
		Undo:        func() error { return s.Set(keyWeaveNet, last) },
	}
}

const keyWeaveNet = "weavenet"

// fileRecord identifies the data file of Weave Net that was imported, or written by Downgrade.
type fileRecord struct {
	File    string       // "" if Downgrade had nothing to write
	Current bool         // Weave Net's data are newer than those of this peer
	Range   netip.Prefix `json:",omitzero"` // address range at the time of Downgrade
}

func lastFile(s nodeext.State) (f fileRecord) {
	s.Get(keyWeaveNet, &f)
	return f
}
