package toolbox

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// releases has the number and the commit of one release on each line, oldest first. The Makefile reads it too.
//
//go:embed releases.txt
var releases string

// Releases returns the commits of all released versions, oldest first.
func Releases() []string {
	var commits []string
	for line := range strings.Lines(releases) {
		_, commit, _ := strings.Cut(strings.TrimSpace(line), " ")
		commits = append(commits, commit)
	}
	return commits
}

// weaverScript builds the commit $0 in the directory $1. It starts in the checkout, which may belong to another user.
// Without inlining, the release's own packages compile a quarter faster.
const weaverScript = `top=$(dirname "$(go env GOWORK)")
git -c safe.directory="$top" -C "$top" archive --output "$1/source.tar" "$0"
cd "$1"
tar -xf source.tar
go build -trimpath -gcflags='work=-dwarf=false -l' -ldflags=-s -o "result/bin/weaver-$0" ./examples/weaver`

// Weaver has the weaver command of a release, as the program "weaver-COMMIT". It is built from the git
// history of the checkout that contains the working directory.
func Weaver(commit string) Tool {
	build := func(ctx context.Context, scratch string) (string, error) {
		env := append(os.Environ(), "CGO_ENABLED=0")
		if err := run(ctx, "", env, "sh", "-ec", weaverScript, commit, scratch); err != nil {
			return "", fmt.Errorf("%w; in a shallow clone, run git fetch --unshallow", err)
		}
		return filepath.Join(scratch, "result"), nil
	}

	return Tool{name: "weaver-" + commit, version: "release", recipe: weaverScript, build: build}
}
