package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// checkAPI returns an error if a program that compiles against the last release might not compile
// against the working tree.
func (w *workspace) checkAPI() error {
	released, err := w.lastRelease()
	if err != nil {
		return err
	}

	tmp, err := os.MkdirTemp("", "overweave-released-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	old, err := w.checkOut(released, tmp)
	if err != nil {
		return err
	}
	changes, err := incompatibleChanges(old, w.root)
	if err != nil {
		return err
	}
	if len(changes) > 0 {
		return fmt.Errorf("incompatible changes since release %s:\n%s", released, strings.Join(changes, "\n"))
	}
	fmt.Printf("The API of release %s is intact.\n", released)
	return nil
}

// lastRelease returns the commit of the last release. Its API includes the API of all earlier releases.
func (w *workspace) lastRelease() (string, error) {
	text, err := os.ReadFile(filepath.Join(w.root, releasesFile))
	if err != nil {
		return "", err
	}

	words := strings.Fields(string(text))
	if len(words) == 0 {
		return "", fmt.Errorf("%s lists no release", releasesFile)
	}
	return words[len(words)-1], nil
}

// checkOut checks out a commit in a new directory below parent, and returns that directory.
func (w *workspace) checkOut(commit, parent string) (string, error) {
	dir := filepath.Join(parent, commit)
	if _, err := run(w.root, nil, "git", "clone", "--shared", "--no-checkout", ".", dir); err != nil {
		return "", err
	}
	if _, err := run(dir, nil, "git", "checkout", "--detach", commit); err != nil {
		return "", fmt.Errorf("%w\nin a shallow clone, run git fetch --unshallow", err)
	}
	return dir, nil
}

// incompatibleChanges compares the importable packages of two source trees. Packages are matched by
// import path, so moving a package to another module of the workspace is not a change.
func incompatibleChanges(oldDir, newDir string) ([]string, error) {
	before, err := loadAPI(oldDir)
	if err != nil {
		return nil, err
	}
	after, err := loadAPI(newDir)
	if err != nil {
		return nil, err
	}
	var changes []string
	for _, c := range apidiff.ModuleChanges(before, after).Changes {
		if !c.Compatible {
			changes = append(changes, c.Message)
		}
	}
	slices.Sort(changes)
	return changes, nil
}

// importablePackages lists the packages in the module or workspace at dir that other projects can import.
func importablePackages(dir string) ([]string, error) {
	out, err := run(dir, []string{"GOOS=linux"}, "go", "list", "-f", `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}{{end}}`, "work")
	return slices.DeleteFunc(strings.Fields(out), func(path string) bool { return strings.Contains(path+"/", "/internal/") }), err
}

// loadAPI loads the types of the importable packages at dir. It loads them for Linux, where the API is complete.
func loadAPI(dir string) (*apidiff.Module, error) {
	paths, err := importablePackages(dir)
	if err != nil {
		return nil, err
	}
	pkgs, err := packages.Load(&packages.Config{
		Mode:       packages.NeedName | packages.NeedTypes,
		Dir:        dir,
		Env:        append(os.Environ(), "GOOS=linux"),
		BuildFlags: []string{"-trimpath"}, // the temporary directory changes, and must not defeat the build cache
	}, paths...)
	if err != nil {
		return nil, err
	}
	api := &apidiff.Module{Path: sdk}
	var errs []error
	for _, p := range pkgs {
		api.Packages = append(api.Packages, p.Types)
		for _, e := range p.Errors {
			errs = append(errs, e)
		}
	}
	return api, errors.Join(errs...)
}
