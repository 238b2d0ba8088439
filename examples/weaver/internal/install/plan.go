package install

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// A Plan is the difference between the host and a desired state of the service.
type Plan struct {
	Program string  // the path of the service's executable, if the plan includes the program
	Files   []File  // the files that have to be written or removed
	Enable  bool    // the service has to be enabled
	Skipped []error // why optional files cannot be installed
}

// Plan compares the host with the given files. It changes nothing.
//
// If program is set, the service is also to run this executable, to start at boot, and to have the unit
// and the other files that a package would bring.
func (s Service) Plan(files []File, program bool) (p Plan, err error) {
	if program {
		var own []File
		p.Program, own, err = programAndUnit()
		if err != nil {
			return p, err
		}
		files = slices.Concat(files, own, extras(p.Program))
	}

	for _, f := range files {
		if f.isCurrent() {
			continue
		}

		// A host whose /usr is read-only would otherwise have a pending change for ever.
		if err := checkWritable(f.Path); err != nil && f.optional {
			p.Skipped = append(p.Skipped, err)
			continue
		}
		p.Files = append(p.Files, f)
	}

	if program {
		startsAtBoot := s.Enabled && listeners.SameFile(bootLink, s.File)
		_, newUnit := p.file(ownUnit)
		p.Enable = !startsAtBoot || newUnit
	}
	return p, nil
}

// file returns the planned state of a file, unless the file stays as it is.
func (p Plan) file(path string) (f File, found bool) {
	i := slices.IndexFunc(p.Files, func(f File) bool { return f.Path == path })
	if i < 0 {
		return f, false
	}
	return p.Files[i], true
}

// isCurrent reports whether writing the file would change nothing.
func (f File) isCurrent() bool {
	info, err := os.Lstat(f.Path)
	if len(f.Content) == 0 {
		return os.IsNotExist(err)
	}
	if err != nil || info.Mode() != f.Mode {
		return false
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || int(st.Uid) != os.Geteuid() {
		return false
	}
	return hasContent(f.Path, f.Content)
}

func hasContent(path string, want []byte) bool {
	content, err := os.ReadFile(path)
	return err == nil && bytes.Equal(content, want)
}

// checkWritable returns an error if this process cannot create a file at path.
func checkWritable(path string) error {
	const writeAccess = 2 // W_OK

	dir := filepath.Dir(path)
	if missing := missingPaths(dir); len(missing) > 0 {
		dir = filepath.Dir(missing[0])
	}

	if err := syscall.Access(dir, writeAccess); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}
