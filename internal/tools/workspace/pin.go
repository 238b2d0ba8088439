package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

// pin makes the modules require each other at HEAD and records the checksums of that commit.
func (w *workspace) pin() (err error) {
	changed, err := run(w.root, nil, "git", "status", "--porcelain", "--", "*.go", "go.mod")
	if err != nil {
		return err
	}
	if changed != "" {
		return fmt.Errorf("pin HEAD: the checkout has uncommitted changes; commit them first:\n%s", changed)
	}
	m, err := w.newMirror()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()

	// The mirror has no tags, so all modules have the same pseudo-version at HEAD.
	version, err := m.goCommand(m.dir, "list", "-m", "-f", "{{.Version}}", sdk+"@main")
	if err != nil {
		return err
	}
	var pinned []string
	for _, module := range w.modules {
		required, err := w.pinModule(m, module, version)
		if err != nil {
			return err
		}
		pinned = append(pinned, required...)
	}
	if err := w.replacePinned(pinned, version); err != nil {
		return err
	}
	fmt.Printf("Pinned %s. Commit the changed files, and do not rebase or amend the pinned commit.\n", version)
	return w.tidy()
}

// pinModule sets the version at which module requires other modules of the repository, and returns their paths.
func (w *workspace) pinModule(m *mirror, module, version string) (required []string, err error) {
	name := filepath.Join(w.dir(module), "go.mod")
	mod, err := readMod(name)
	if err != nil {
		return nil, err
	}
	for _, r := range mod.Require {
		if isOurs(r.Mod.Path) {
			required = append(required, r.Mod.Path)
			if err := mod.AddRequire(r.Mod.Path, version); err != nil {
				return nil, err
			}
		}
	}
	if len(required) == 0 {
		return nil, nil
	}
	if err := os.WriteFile(name, modfile.Format(mod.Syntax), 0o644); err != nil {
		return nil, err
	}
	_, err = m.goCommand(w.dir(module), "mod", "tidy")
	return required, err
}

// replacePinned rewrites go.work so that the working tree replaces the pinned modules at version.
func (w *workspace) replacePinned(pinned []string, version string) error {
	work, err := w.readWork()
	if err != nil {
		return err
	}
	old := slices.Clone(work.Replace)
	for _, module := range w.modules {
		if slices.Contains(pinned, module) {
			dir := "./" + strings.TrimPrefix(strings.TrimPrefix(module, sdk), "/")
			if err := work.AddReplace(module, version, dir, ""); err != nil {
				return err
			}
		}
	}
	for _, r := range old { // dropped last, so that the block and its comment survive
		if isOurs(r.Old.Path) && r.Old.Version != version {
			if err := work.DropReplace(r.Old.Path, r.Old.Version); err != nil {
				return err
			}
		}
	}
	work.Cleanup()
	return os.WriteFile(work.Syntax.Name, modfile.Format(work.Syntax), 0o644)
}
