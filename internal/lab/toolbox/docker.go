package toolbox

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/overweave/overweave/internal/lab/debian"
)

// Docker20 is Debian's engine, which is Docker 20.10 in Debian 12. The newer engines need it too, because it
// also has the client, containerd, runc, iptables, Compose 1, and the programs that run in containers.
func Docker20() Tool {
	// Tests refer to the files of these packages by path, so they need a copy even if the packages are installed.
	packages := []string{"docker.io", "iptables", "busybox-static", "docker-compose", "nginx"}
	p := debian.Packages{
		Whole:    packages,
		Bare:     packages,
		Programs: []string{"usr/*bin/docker*", "usr/*bin/containerd*", "usr/*bin/ctr", "usr/*bin/runc", "usr/*bin/xtables-nft-multi"},
	}

	return fromDebian("docker", p).then(composeScript+iptablesScript, writeDockerScripts)
}

// composeScript runs docker-compose. It uses the unpacked Python, or the system's Python if that was
// already installed.
const composeScript = `#!/bin/sh
root=$(dirname "$0")/../root
python=/usr/bin/python3
if [ -e "$root$python" ]; then
	export PYTHONHOME="$root/usr" LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*-linux-gnu)
	python=$root$python
fi
PYTHONPATH=$root/usr/lib/python3/dist-packages exec "$python" "$root/usr/bin/docker-compose" "$@"
`

// iptablesScript runs an iptables command. It replaces the symbolic links that installing the package
// would create.
const iptablesScript = `#!/bin/sh
here=${0%%/*}
for modules in "$here"/../root/usr/lib/*-linux-gnu/xtables; do :; done
XTABLES_LIBDIR=$modules exec "$here/xtables-nft-multi" %s "$@"
`

func writeDockerScripts(_ context.Context, dir string) error {
	scripts := map[string]string{"docker-compose": composeScript}
	for name := range strings.FieldsSeq(iptablesCommands) {
		scripts[name] = fmt.Sprintf(iptablesScript, name)
	}

	for name, script := range scripts {
		if err := os.WriteFile(filepath.Join(dir, "bin", name), []byte(script), 0o755); err != nil {
			return err
		}
	}
	return nil
}

// buildEngine is the command that builds dockerd, without the storage drivers that need C libraries.
const buildEngine = `CGO_ENABLED=0 go build -tags 'exclude_graphdriver_btrfs exclude_graphdriver_devicemapper' -ldflags=-s -o "$GOBIN/"`

// Docker28 has only dockerd. No stable release of Debian has this version.
func Docker28() Tool {
	// This version has no go.mod, and lists its requirements in vendor.mod instead.
	return fromModules("docker-28", "v28.5.2", `
go mod download github.com/docker/docker@$VERSION+incompatible
cp -r --no-preserve=mode "$(go env GOMODCACHE)/github.com/docker/docker@$VERSION+incompatible" engine
cd engine
mv vendor.mod go.mod
mv vendor.sum go.sum
`+buildEngine+` -mod=mod ./cmd/dockerd`)
}

// Docker29 has dockerd and runc. Its API is 1.54, which lacks fields that the proxy adds back.
func Docker29() Tool {
	// runc needs cgo, to enter namespaces before the Go runtime starts.
	// With the engine's own version of x/net, gRPC does not compile on Go 1.27.
	return fromModules("docker-29", "v2.0.0-beta.14", `
go mod init engine
go get github.com/moby/moby/v2/cmd/dockerd@$VERSION golang.org/x/net@v0.65.0
`+buildEngine+` -mod=mod github.com/moby/moby/v2/cmd/dockerd
CGO_ENABLED=1 go install github.com/opencontainers/runc@v1.5.3`)
}

// moduleFlags are like the flags that the Makefile uses for tests, so a build shares the compiled standard
// library with them. Leaving out the debug information and the inlining saves half of the time.
const moduleFlags = "-trimpath '-gcflags=all=-dwarf=false -l' -gcflags=std=-dwarf=false"

// fromModules returns a tool that a shell script builds from Go modules. The script starts in an empty
// directory, finds the version in $VERSION, and puts the programs into $GOBIN.
func fromModules(name, version, script string) Tool {
	build := func(ctx context.Context, scratch string) (string, error) {
		fmt.Printf("building %s for tests; this takes some minutes, once\n", name)

		result := filepath.Join(scratch, "result")
		env := append(os.Environ(), "VERSION="+version, "GOBIN="+filepath.Join(result, "bin"), "GOFLAGS="+moduleFlags, "GOWORK=off", "GOGC=400")
		return result, run(ctx, scratch, env, "sh", "-ec", script)
	}

	return Tool{name: name, version: version, recipe: script, build: build}
}
