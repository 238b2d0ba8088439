package core

import (
	"os"

	"github.com/overweave/overweave/internal/compose/nodeext"
)

// FileNames are the names of the node's files below --db-prefix. Features may add their own files.
var FileNames = []string{nodeext.StateFile, nodeext.AllocationsFile, nodeext.Allocations6File, nodeext.NamesFile, nodeext.SetAsideFile}

// HasState reports whether a daemon has run with these files.
func (c Config) HasState() bool {
	if c.DBPrefix == "" {
		return false
	}
	_, err := os.Stat(c.Files().Path(nodeext.StateFile))
	return err == nil
}
