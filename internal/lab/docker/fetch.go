package docker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/conda"
	"github.com/overweave/overweave/internal/lab/debian"
)

// The Go modules from which [Fetch] builds the current engine and its runc. Debian's newest package,
// docker.io 28.5, is too old: the tests need Docker 29, whose API 1.52 removed fields that the proxy adds back.
const (
	engineModule = "github.com/moby/moby/v2"
	engineAt     = "v2.0.0-beta.14" // API 1.54, at least 1.40
	runcAt       = "github.com/opencontainers/runc@v1.5.3"
)

// packages lists the Debian packages with the old engine and with the programs that both engines
// need: containerd, iptables, docker, docker-compose, and the programs that run in test containers.
var packages = []string{"docker.io", "iptables", "busybox-static", "docker-compose", "nginx"}

// callable are the unpacked programs that engines and tests call.
var callable = []string{"usr/*bin/docker*", "usr/*bin/containerd*", "usr/*bin/ctr", "usr/*bin/runc", "usr/*bin/xtables-nft-multi"}

// toolbox returns the cache directory with the engines. Its subdirectory "bin" contains Debian's
// programs, and "current" contains the programs that replace them for the current engine.
func toolbox() (string, error) { return lab.Cache("docker") }

// Compose is the command of the current Docker Compose on a [Host]. The command docker-compose is
// Debian's version 1.
const Compose = "compose"

// ComposeMissing returns an error if [Compose] has to be fetched first.
func ComposeMissing() error {
	dir, err := toolbox()
	if err == nil {
		_, err = os.Stat(filepath.Join(dir, "bin", Compose))
	}
	if err != nil {
		return fmt.Errorf("no Docker Compose for tests; `make test-docker` gets it from conda-forge if micromamba is installed: %w", err)
	}
	return nil
}

// FetchCompose puts [Compose] into the user's cache, unless it is there already. Call it after Fetch.
func FetchCompose(ctx context.Context) error {
	return lab.Fetch(ctx, "docker/bin/"+Compose, nil, func(ctx context.Context, scratch string) (string, error) {
		env, err := conda.Download(ctx, scratch, "docker-compose>=5.5") // much older versions drop the options for IPAM drivers
		return filepath.Join(env, "bin", "docker-compose"), err         // a single Go program
	})
}

// Missing returns an error if the engine has to be fetched first.
func (g Generation) Missing() error {
	dir, err := toolbox()
	for _, file := range []string{g.dir() + "/dockerd", "root/usr/sbin/nginx"} {
		if err == nil {
			_, err = os.Stat(filepath.Join(dir, file))
		}
	}
	if err != nil {
		return fmt.Errorf("no Docker engine for tests; `make test-docker` gets one: %w", err)
	}
	return nil
}

// Fetch puts an engine into the user's cache, unless it is there already. It installs nothing.
// The old engine is always included, because it supplies containerd, iptables and the client.
func Fetch(ctx context.Context, g Generation) error {
	if err := lab.Fetch(ctx, "docker", func() bool { return Old.Missing() == nil }, unpack); err != nil {
		return err
	}
	if g == Previous {
		return lab.Fetch(ctx, "docker/"+g.dir(), nil, unpackPrevious)
	}
	return lab.Fetch(ctx, "docker/"+g.dir(), nil, build) // the old engine's directory exists by now
}

// unpackPrevious downloads only dockerd, which works with the old engine's containerd and runc.
func unpackPrevious(ctx context.Context, scratch string) (string, error) {
	dir, err := debian.Packages{Release: "forky", Bare: []string{"docker.io"}}.Download(ctx, scratch)
	return filepath.Join(dir, "root/usr/sbin"), err
}

// FetchNATS puts Debian's NATS server into the user's cache, unless it is there already, and returns the program's path.
func FetchNATS(ctx context.Context) (string, error) {
	err := lab.Fetch(ctx, "nats-server", nil, func(ctx context.Context, scratch string) (string, error) {
		dir, err := debian.Packages{Bare: []string{"nats-server"}}.Download(ctx, scratch)
		return filepath.Join(dir, "root/usr/sbin/nats-server"), err
	})
	if err != nil {
		return "", err
	}
	return lab.Cache("nats-server")
}

// unpack downloads Debian's engine and the programs that both engines need.
func unpack(ctx context.Context, scratch string) (string, error) {
	// The toolbox refers to the files of these packages by path, so it needs its own copy even if
	// they are installed.
	dir, err := debian.Packages{Whole: packages, Bare: packages, Programs: callable}.Download(ctx, scratch)
	if err != nil {
		return "", err
	}
	scripts := map[string]string{"docker-compose": compose}
	for _, name := range []string{"iptables", "iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore"} {
		scripts[name] = fmt.Sprintf(tables, name)
	}
	for name, script := range scripts {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, "bin", name), []byte(script), 0o755))
	}
	return dir, err
}

// compose is a script that runs docker-compose. It uses the unpacked Python, or the system's Python
// if that was already installed.
const compose = `#!/bin/sh
root=$(dirname "$0")/../root
python=/usr/bin/python3
if [ -e "$root$python" ]; then
	export PYTHONHOME="$root/usr" LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*-linux-gnu)
	python=$root$python
fi
PYTHONPATH=$root/usr/lib/python3/dist-packages exec "$python" "$root/usr/bin/docker-compose" "$@"
`

// tables is a script that runs an iptables command. It replaces the symbolic links that installing
// the package would create.
const tables = `#!/bin/sh
here=${0%%/*}
for modules in "$here"/../root/usr/lib/*-linux-gnu/xtables; do :; done
XTABLES_LIBDIR=$modules exec "$here/xtables-nft-multi" %s "$@"
`

// buildFlags are like the flags that the Makefile uses for tests, so the engine shares the compiled standard
// library with them. Leaving out the debug information and the inlining saves half of the time.
const buildFlags = "-trimpath '-gcflags=all=-dwarf=false -l' -gcflags=std=-dwarf=false"

// build builds the current engine and runc from their modules.
func build(ctx context.Context, work string) (string, error) {
	fmt.Println("building a current Docker engine for tests; this takes some minutes, once")
	out := filepath.Join(work, "bin")
	err := errors.Join(os.Mkdir(out, 0o755),
		os.WriteFile(filepath.Join(work, "go.mod"), []byte("module engine\n\ngo 1.26.0\n"), 0o644),
		os.WriteFile(filepath.Join(work, "tools.go"), []byte("//go:build tools\n\npackage engine\n\nimport _ \""+engineModule+"/cmd/dockerd\"\n"), 0o644))
	if err != nil {
		return "", err
	}
	for _, step := range []struct {
		cgo  string
		args []string
	}{
		{"0", []string{"get", engineModule + "/cmd/dockerd@" + engineAt}},
		{"0", []string{"mod", "tidy"}},
		{"0", []string{"build", "-tags", "exclude_graphdriver_btrfs exclude_graphdriver_devicemapper", "-ldflags=-s -w", "-o", out + "/", engineModule + "/cmd/dockerd"}},
		{"1", []string{"install", runcAt}}, // runc needs cgo, to enter namespaces before the Go runtime starts
	} {
		cmd := exec.CommandContext(ctx, "go", step.args...)
		cmd.Dir = work
		cmd.Env = append(os.Environ(), "GOFLAGS="+buildFlags, "GOWORK=off", "CGO_ENABLED="+step.cgo, "GOBIN="+out)
		if said, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("go %s: %w: %s", step.args[0], err, said)
		}
	}
	return out, nil
}
