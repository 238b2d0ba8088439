package weavenet

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/mesh"
)

// LevelFile holds the value of --min-security that a host has inherited from Weave Net. It is not a record of the
// state file, because commands have to read it while the daemon runs.
const LevelFile = "min-security"

// InheritedLevel returns the lowest level of security that this host may keep for the sake of Weave Net, or "" if
// the host has nothing to do with Weave Net. takesOver reports whether the next start would take Weave Net's place.
func (c Config) InheritedLevel(daemon core.Config) (level mesh.Security, takesOver bool) {
	takesOver = c.takesOver(daemon)
	if kept := keptLevel(daemon); kept != "" {
		return kept, takesOver
	}
	if takesOver {
		return mesh.SecurityNone, true
	}

	// The flag alone says that Weave Net has peers in the cluster, but not that they lack a password.
	if c.Replace {
		return mesh.SecurityLegacy, false
	}
	return "", false
}

// takesOver reports whether a start would replace a running Weave Net, or import its data.
func (c Config) takesOver(daemon core.Config) bool {
	if c.Replace && c.lockedFile() != "" {
		return true
	}
	if c.Import == "" || daemon.DBPrefix == "" || daemon.HasStore() {
		return false
	}

	// A host without an address range never gets a store, which otherwise shows that the import is done.
	if !daemon.Range.IsValid() && daemon.HasRun() {
		return false
	}

	// The start reports a file that was named but cannot be imported.
	if c.Import != ImportAuto {
		return true
	}

	daemon.Bridge = cmp.Or(daemon.Bridge, hostnet.DefaultBridge)
	daemon.Log = slog.New(slog.DiscardHandler)

	var data dataFile
	if daemon.HasState() {
		_ = core.Inspect(daemon, func(s nodeext.State) error { // it fails if the daemon is running, and so imports nothing
			data = findImport(daemon, s.ShortID() != 0, lastFile(s), readWeaveNet)
			return nil
		})
	} else {
		data = findImport(daemon, false, fileRecord{}, readWeaveNet)
	}
	return data.Peer != 0
}

// keptLevel returns the level in the LevelFile, or "" if there is none.
func keptLevel(daemon core.Config) mesh.Security {
	if daemon.DBPrefix == "" {
		return ""
	}

	text, _ := os.ReadFile(daemon.Files().Path(LevelFile)) // without the file, the default applies
	switch level := mesh.Security(strings.TrimSpace(string(text))); level {
	case mesh.SecurityNone, mesh.SecurityLegacy:
		return level
	}
	return ""
}

// keepLevel writes the LevelFile, or removes it if level is empty.
func keepLevel(daemon core.Config, level mesh.Security) error {
	if daemon.DBPrefix == "" || keptLevel(daemon) == level {
		return nil
	}

	path := daemon.Files().Path(LevelFile)
	var err error
	if level == "" {
		err = os.Remove(path)
	} else {
		err = atomicfile.Write(path, []byte(level+"\n"), 0o600)
	}

	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("store the level of security: %w", err)
	}
	return nil
}
