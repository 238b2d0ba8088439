package core

import (
	"os"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// FileNames are the names of the node's files below --db-prefix. Features may add their own files.
var FileNames = []string{nodeext.StateFile, nodeext.AllocationsFile, nodeext.Allocations6File, nodeext.NamesFile, nodeext.SetAsideFile}

// HasState reports whether the state file exists.
func (c Config) HasState() bool {
	if c.DBPrefix == "" {
		return false
	}
	_, err := os.Stat(c.Files().Path(nodeext.StateFile))
	return err == nil
}

// HasRun reports whether a daemon has completed a start with these files. A start that fails, and even a reset,
// leave a state file too.
func (c Config) HasRun() bool {
	if !c.HasState() {
		return false
	}
	if c.HasStore() {
		return true
	}

	hasRun := true          // unless the file can be read, it is in use
	c, _ = c.WithDefaults() // a start reports the error
	_ = Inspect(c, func(s State) error {
		hasRun = s.ShortID() != 0
		return nil
	})
	return hasRun
}
