package launch

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
)

// waitDir is the directory that the containers of the Docker proxy mount.
const waitDir = "w"

// ClusterFile names the Kubernetes cluster to which the other files belong.
const ClusterFile = "cluster.json"

// featureFiles are the names of the features' files below --db-prefix.
var featureFiles = []string{"policies.json", ClusterFile, weavenet.LevelFile, waitDir + "/w", waitDir + "/no-multicast-route"}

// StatePaths returns the paths of all files that a daemon may have. They depend on where the state file
// is, so call StatePaths before that file is removed.
func StatePaths(c Config) (paths []string) {
	for _, name := range slices.Concat(core.FileNames, featureFiles) {
		paths = append(paths, c.Files().Path(name))
	}
	return paths
}

// RemoveState removes the files of a stopped daemon. It removes only the files that it knows, because
// the directory may also hold the files of the administrator or of another daemon.
func RemoveState(c Config) (err error) {
	if c.DBPrefix == "" {
		return nil
	}

	paths := StatePaths(c)
	dir := c.Files().Path(waitDir)

	for _, path := range paths {
		if failure := os.Remove(path); !errors.Is(failure, fs.ErrNotExist) {
			err = errors.Join(err, failure)
		}
	}
	if info, _ := os.Lstat(dir); info != nil && info.IsDir() {
		_ = os.Remove(dir) // it fails if the directory has other files
	}

	return err
}
