package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

// tidy tidies the go.mod and go.sum files of all modules and leaves the pin unchanged.
func (w *workspace) tidy() error {
	if err := w.eachUntidy(func(name string, want []byte) error { return os.WriteFile(name, want, 0o644) }); err != nil {
		return err
	}
	// Loading the whole module graph completes go.work.sum, so that later commands do not modify it.
	_, err := run(w.root, nil, "go", "list", "-m", "all")
	return err
}

// checkTidy returns an error if tidy would change a go.mod or go.sum file.
func (w *workspace) checkTidy() error {
	var errs []error
	err := w.eachUntidy(func(name string, _ []byte) error {
		errs = append(errs, fmt.Errorf("%s is not tidy; run make tidy", name))
		return nil
	})
	return errors.Join(append(errs, err)...)
}

// eachUntidy calls f with the name and the tidy content of every go.mod and go.sum file that is not tidy.
func (w *workspace) eachUntidy(f func(name string, want []byte) error) error {
	for _, module := range w.modules {
		files, err := w.tidyModule(module)
		if err != nil {
			return err
		}
		for base, want := range files {
			name := filepath.Join(w.dir(module), base)
			if have, _ := os.ReadFile(name); bytes.Equal(have, want) {
				continue
			}
			if err := f(name, want); err != nil {
				return err
			}
		}
	}
	return nil
}

// tidyModule returns the tidy content of a module's go.mod and go.sum, by file name.
//
// "go mod tidy" ignores go.work. It would download the pinned SDK, which may be unpublished and may
// lack packages that the working tree has. So it runs on a copy of go.mod in which the working tree
// replaces the pinned modules.
func (w *workspace) tidyModule(module string) (map[string][]byte, error) {
	dir := w.dir(module)
	mod, err := readMod(filepath.Join(dir, "go.mod"))
	if err != nil {
		return nil, err
	}
	if len(mod.Replace) > 0 {
		return nil, fmt.Errorf("%s has a replace directive, which breaks go install; move it to go.work", mod.Syntax.Name)
	}
	if module == daemon {
		if err := w.requireSelectedVersions(mod); err != nil {
			return nil, err
		}
	}
	for _, other := range w.modules {
		if other != module {
			if err := mod.AddReplace(other, "", w.dir(other), ""); err != nil {
				return nil, err
			}
		}
	}
	sums, err := os.ReadFile(filepath.Join(dir, "go.sum"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	mod, tidySums, err := tidyCopy(dir, mod, sums)
	if err != nil {
		return nil, err
	}
	for _, other := range w.modules {
		if err := mod.DropReplace(other, ""); err != nil {
			return nil, err
		}
	}
	mod.Cleanup()
	return map[string][]byte{"go.mod": modfile.Format(mod.Syntax), "go.sum": keepPinnedSums(sums, tidySums)}, nil
}

// requireSelectedVersions raises the requirements of mod to the versions that the workspace selects.
// Otherwise "go install" would build the daemon with other dependencies than the tests did.
func (w *workspace) requireSelectedVersions(mod *modfile.File) error {
	args := []string{"list", "-m"}
	for _, r := range mod.Require {
		if !isOurs(r.Mod.Path) {
			args = append(args, r.Mod.Path)
		}
	}
	out, err := run(w.root, nil, "go", args...)
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		if fields := strings.Fields(line); len(fields) > 1 { // the repository's own modules have no version
			if err := mod.AddRequire(fields[0], fields[1]); err != nil {
				return err
			}
		}
	}
	return nil
}

// tidyCopy runs "go mod tidy" for the packages in dir, using mod and sums instead of the files in dir.
func tidyCopy(dir string, mod *modfile.File, sums []byte) (*modfile.File, []byte, error) {
	tmp, err := os.MkdirTemp("", "overweave-tidy-")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(tmp)
	modName, sumName := filepath.Join(tmp, "go.mod"), filepath.Join(tmp, "go.sum")
	if err := errors.Join(os.WriteFile(modName, modfile.Format(mod.Syntax), 0o600), os.WriteFile(sumName, sums, 0o600)); err != nil {
		return nil, nil, err
	}
	if _, err := run(dir, []string{"GOWORK=off"}, "go", "mod", "tidy", "-modfile="+modName); err != nil {
		return nil, nil, err
	}
	if mod, err = readMod(modName); err != nil {
		return nil, nil, err
	}
	sums, err = os.ReadFile(sumName)
	return mod, sums, err
}

// keepPinnedSums returns the tidy go.sum with the checksums of the pinned modules from the old
// go.sum. "go mod tidy" drops these checksums because the modules were replaced by directories.
func keepPinnedSums(old, tidy []byte) []byte {
	path := func(line string) string { p, _, _ := strings.Cut(line, " "); return p }
	lines := slices.Collect(strings.Lines(string(tidy)))
	for line := range strings.Lines(string(old)) {
		if isOurs(path(line)) {
			lines = append(lines, line)
		}
	}
	slices.SortStableFunc(lines, func(a, b string) int { return strings.Compare(path(a), path(b)) })
	return []byte(strings.Join(lines, ""))
}
